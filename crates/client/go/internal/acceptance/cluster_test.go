// Package acceptance tests the client through its public API. MERIDIAN_BINARY names the server.
package acceptance

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"meridian.example/meridian"
)

const conformance = "../../../conformance/"

type addresses struct{ Name, GRPC, REST, RESP string }

type cluster struct {
	folder string
	nodes  map[string]addresses
}

// TestCluster shares one cluster, because starting it costs more than most tests.
func TestCluster(t *testing.T) {
	c := startCluster(t, "--topology", conformance+"faults.toml", "--proxy-all")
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

func startCluster(t *testing.T, flags ...string) *cluster {
	c := &cluster{filepath.Join(t.TempDir(), "cluster"), map[string]addresses{}}
	dev := c.command(t.Context(), append([]string{"dev", "--ports", "auto"}, flags...)...)
	dev.Cancel = func() error { return dev.Process.Signal(syscall.SIGTERM) }
	dev.Stderr = t.Output()
	if err := dev.Start(); err != nil {
		t.Fatal("cannot start MERIDIAN_BINARY:", err)
	}
	t.Cleanup(func() { dev.Wait() })
	var status struct {
		Ready bool
		Nodes []addresses
	}
	eventually(t, "the cluster runs", func() bool {
		out, err := c.run(t, "dev", "status", "--json")
		return err == nil && json.Unmarshal(out, &status) == nil && status.Ready
	})
	for _, node := range status.Nodes {
		c.nodes[node.Name] = node
	}
	return c
}

func (c *cluster) command(ctx context.Context, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, os.Getenv("MERIDIAN_BINARY"), append(arguments, "--data", c.folder)...)
	command.Env = append(os.Environ(), "MERIDIAN_TIMEOUT=1m")
	return command
}

func (c *cluster) run(t *testing.T, arguments ...string) ([]byte, error) {
	var stderr bytes.Buffer
	command := c.command(t.Context(), arguments...)
	command.Stderr = &stderr
	out, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%q: %w: %s", arguments, err, &stderr)
	}
	return out, nil
}

func (c *cluster) client(t *testing.T, node string) *meridian.Client {
	return must(connect(t, meridian.Config{Endpoints: []string{c.nodes[node].GRPC}}))(t)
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
