// Package acceptance tests the client through its public API. MERIDIAN_BINARY names the server.
package acceptance

import (
	"cmp"
	"path/filepath"
	"testing"

	"meridian.example/meridian"
	"meridian.example/meridian/meridiantest"
)

const conformance = "../../../conformance/"

type cluster struct{ *meridiantest.Cluster }

// TestCluster shares one cluster, because starting it costs more than most tests.
func TestCluster(t *testing.T) {
	c := &cluster{meridiantest.NewCluster(t, "--topology", conformance+"faults.toml", "--proxy-all")}
	t.Run("conformance", c.testConformance)
	t.Run("update", c.testUpdate)
	t.Run("routing", c.testRouting)
	t.Run("session", c.testSession)
	t.Run("large", c.testLargeResults)
	t.Run("arguments", c.testArguments)
	t.Run("merge", c.testMergeFault)
	t.Run("watch", c.testWatch)
	t.Run("deltas", c.testDeltas)
	t.Run("stream", c.testStream)
	t.Run("manual", c.testManual)
	t.Run("faults", c.testFaults)
}

func (c *cluster) client(t *testing.T, node string) *meridian.Client {
	return c.Client(t, node, func(it *meridian.Config) { it.Timeout, it.ConnectTimeout = 5*patience, patience })
}

// table creates a table that is named after the test.
func (c *cluster) table(t *testing.T, options meridian.TableOptions) *meridian.Table {
	return must(c.client(t, "us-1").CreateTable(t.Context(), "app."+filepath.Base(t.Name()), options))(t)
}

func connect(t *testing.T, config meridian.Config) (*meridian.Client, error) {
	config.Timeout, config.ConnectTimeout = cmp.Or(config.Timeout, 5*patience), cmp.Or(config.ConnectTimeout, patience)
	client, err := meridian.Connect(patiently(t), config)
	if err == nil {
		t.Cleanup(func() { client.Close() })
	}
	return client, err
}
