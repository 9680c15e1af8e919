package acceptance

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

func listen(t *testing.T) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { listener.Close() })
	return listener
}

// endpoint returns the address of a node, or of one of the runner's ports.
func (c *cluster) endpoint(t *testing.T, name string, isOpen *atomic.Bool) string {
	switch name {
	case "mute":
		return listen(t).Addr().String()
	case "closed":
		// The local port of a connection refuses others, and no other process can take it.
		conn := must(net.Dial("tcp", listen(t).Addr().String()))(t)
		t.Cleanup(func() { conn.Close() })
		return conn.LocalAddr().String()
	case "late":
		return relay{c.Node(t, "eu-1").GRPC, isOpen.Load, 0}.start(t)
	case "slow":
		return relay{c.Node(t, "us-1").GRPC, func() bool { return true }, 2 * time.Microsecond}.start(t)
	case "strict":
		return c.Node(t, "us-1").GRPC
	}
	return c.Node(t, name).GRPC
}

type relay struct {
	target      string
	isOpen      func() bool
	timePerByte time.Duration // Of the node's bytes.
}

func (r relay) start(t *testing.T) string {
	listener := listen(t)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go r.serve(client)
		}
	}()
	return listener.Addr().String()
}

func (r relay) serve(client net.Conn) {
	defer client.Close()
	if !r.isOpen() {
		return
	}
	node, err := net.Dial("tcp", r.target)
	if err != nil {
		return
	}
	go func() {
		defer node.Close()
		io.Copy(node, client)
	}()
	for piece := make([]byte, 10_000); err == nil; {
		var n int
		if n, err = node.Read(piece); err == nil {
			_, err = client.Write(piece[:n])
		}
		time.Sleep(time.Duration(n) * r.timePerByte)
	}
}
