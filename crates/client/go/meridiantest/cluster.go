// Package meridiantest starts a temporary cluster for a test, as a thin layer over `meridian dev`.
// It runs the program that MERIDIAN_BINARY names, or else the one on the PATH. See docs/testing.md.
package meridiantest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"meridian.example/meridian"
)

// Tests often share a busy machine.
const timeout = 30 * time.Second

// A Node has its listeners as host:port.
type Node struct{ Name, Datacenter, GRPC, REST, RESP string }

// A Cluster consists of real processes on free ports. A method that fails ends the test that it is
// given, so subtests can share a cluster. A target is a datacenter, a node, DATACENTER/@RACK or *.
type Cluster struct {
	Directory string `json:"folder"` // Has the nodes' data, logs and certificates.
	Nodes     []Node // In the order of the topology.
}

// NewCluster starts a cluster with these flags of `meridian dev`, and waits until it is ready.
// Without flags it has the datacenters us and eu, with one node each. The end of the test or of its
// process stops the nodes and deletes their data.
func NewCluster(t testing.TB, flags ...string) *Cluster {
	t.Helper()
	dev := command(append([]string{"dev", "--temporary", "--json"}, flags...))
	dev.Stderr = t.Output()
	// It cleans up when its input ends, even if this process is killed.
	input, err := dev.StdinPipe()
	var output io.Reader
	if err == nil {
		output, err = dev.StdoutPipe()
	}
	if err == nil {
		err = dev.Start()
	}
	if err != nil {
		t.Fatal("cannot run meridian; put it on the PATH or set MERIDIAN_BINARY:", err)
	}
	t.Cleanup(func() {
		input.Close()
		if err := dev.Wait(); err != nil {
			t.Error("meridian dev:", err)
		}
	})
	var c Cluster
	if err := json.NewDecoder(output).Decode(&c); err != nil {
		t.Fatal("the cluster did not start:", err)
	}
	return &c
}

// command leaves out Meridian's variables, which could point it at a real cluster.
func command(arguments []string) *exec.Cmd {
	cmd := exec.Command(cmp.Or(os.Getenv("MERIDIAN_BINARY"), "meridian"), arguments...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(it string) bool { return strings.HasPrefix(it, "MERIDIAN_") })
	return cmd
}

// Node returns the node with this name, or the first one of a datacenter.
func (c *Cluster) Node(t testing.TB, name string) Node {
	t.Helper()
	return c.selectNodes(t, name)[0]
}

// Endpoints returns the gRPC addresses of a datacenter or a node.
func (c *Cluster) Endpoints(t testing.TB, name string) (endpoints []string) {
	t.Helper()
	for _, node := range c.selectNodes(t, name) {
		endpoints = append(endpoints, node.GRPC)
	}
	return endpoints
}

func (c *Cluster) selectNodes(t testing.TB, name string) (nodes []Node) {
	t.Helper()
	var known []string
	for _, node := range c.Nodes {
		known = append(known, node.Name)
		if name == node.Datacenter || name == node.Name {
			nodes = append(nodes, node)
		}
	}
	if nodes == nil {
		t.Fatalf("no datacenter or node `%s`; the nodes are %s", name, strings.Join(known, ", "))
	}
	return nodes
}

// Client connects a client to a datacenter or a node. It is closed at the end of the test.
func (c *Cluster) Client(t testing.TB, name string, options ...func(*meridian.Config)) *meridian.Client {
	t.Helper()
	config := meridian.Config{Endpoints: c.Endpoints(t, name), Timeout: timeout}
	for _, option := range options {
		option(&config)
	}
	client, err := meridian.Connect(t.Context(), config)
	if err != nil {
		t.Fatalf("cannot connect to %s: %v", name, err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Partition cuts the links between two targets, and waits until the nodes have noticed.
func (c *Cluster) Partition(t testing.TB, a, b string) {
	t.Helper()
	c.Run(t, "dev", "partition", a, b, "--wait")
}

// Heal ends all link faults. It starts no nodes.
func (c *Cluster) Heal(t testing.TB) {
	t.Helper()
	c.Run(t, "dev", "heal")
}

// Kill kills the nodes of a target with SIGKILL.
func (c *Cluster) Kill(t testing.TB, target string) {
	t.Helper()
	c.Run(t, "dev", "kill", target)
}

// Start starts the stopped nodes of a target, with their data and ports.
func (c *Cluster) Start(t testing.TB, target string) {
	t.Helper()
	c.Run(t, "dev", "start", target)
}

// Converge waits until all nodes are ready and every datacenter has the others' writes.
func (c *Cluster) Converge(t testing.TB) {
	t.Helper()
	c.Run(t, "dev", "converge")
}

// Run runs any meridian command against this cluster, and returns its output.
func (c *Cluster) Run(t testing.TB, arguments ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := command(arguments)
	cmd.Env = append(cmd.Env, "MERIDIAN_DEV="+c.Directory, "MERIDIAN_TIMEOUT="+timeout.String())
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("meridian %s: %v: %s", strings.Join(arguments, " "), err, &stderr)
	}
	return string(output)
}
