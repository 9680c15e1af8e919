package routing

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

const (
	// nginx allows 128 streams on a connection, and a node 256.
	watchesPerConnection = 100
	// The largest window that gRPC would choose. A fixed one saves the pings with which it measures the link.
	callsWindowBytes = 16 << 20
)

// listening credentials report each new connection, and what arrives on it. Unlike a dialer, they
// also work with a dialer of the application.
type listening struct {
	credentials.TransportCredentials
	onConnect func()
	onRead    func(bytes int)
}

func (l *listening) ClientHandshake(ctx context.Context, name string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	l.onConnect()
	return l.TransportCredentials.ClientHandshake(ctx, name, &listeningConn{conn, l.onRead})
}

func (l *listening) Clone() credentials.TransportCredentials {
	return &listening{l.TransportCredentials.Clone(), l.onConnect, l.onRead}
}

type listeningConn struct {
	net.Conn
	onRead func(bytes int)
}

func (c *listeningConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	if n > 0 {
		c.onRead(n)
	}
	return n, err
}

func (n *Node) dial(l *listening, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	l.TransportCredentials = n.router.config.Credentials
	options = slices.Concat(options, []grpc.DialOption{grpc.WithTransportCredentials(l)}, n.router.config.DialOptions)
	// The scheme keeps an address such as unix:1 from choosing a resolver, and makes every new
	// connection resolve the host again.
	conn, err := grpc.NewClient("passthrough:///"+url.PathEscape(n.Address), options...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", n.Address, err)
	}
	return conn, nil
}

func (r *Router) newNode(address string, isEndpoint bool) (n *Node, err error) {
	n = &Node{Address: address, router: r, isEndpoint: isEndpoint}
	n.Conn, err = n.dial(&listening{onConnect: n.Calls.Connected, onRead: n.heard},
		grpc.WithStaticStreamWindowSize(callsWindowBytes), grpc.WithStaticConnWindowSize(callsWindowBytes))
	if err != nil {
		return nil, err
	}
	n.Calls.Conn = n.Conn
	return n, nil
}

func (n *Node) heard(int) { n.heardAt.Store(int64(time.Since(n.router.createdAt))) }

// lastHeard returns when bytes last arrived on any connection to the node.
func (n *Node) lastHeard() time.Time { return n.router.createdAt.Add(time.Duration(n.heardAt.Load())) }

// A WatchConn is a connection that only watches use, so that they leave calls their HTTP/2 streams.
type WatchConn struct {
	*grpc.ClientConn
	ReceivedBytes atomic.Int64
	watches       int // Guarded by the node's lock.
}

// WatchConn returns a connection with room for a watch that lasts until ctx ends.
func (n *Node) WatchConn(ctx context.Context) (*WatchConn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isClosed {
		return nil, errors.New("the client no longer uses the node")
	}
	i := slices.IndexFunc(n.watchConns, func(c *WatchConn) bool { return c.watches < watchesPerConnection })
	if i < 0 {
		c := &WatchConn{}
		conn, err := n.dial(&listening{onConnect: func() {}, onRead: func(bytes int) {
			c.ReceivedBytes.Add(int64(bytes))
			n.heard(bytes)
		}})
		if err != nil {
			return nil, err
		}
		c.ClientConn, i, n.watchConns = conn, len(n.watchConns), append(n.watchConns, c)
	}
	c := n.watchConns[i]
	c.watches++
	context.AfterFunc(ctx, func() {
		if n.release(c) {
			c.Close()
		}
	})
	return c, nil
}

// release reports whether the connection's last watch has ended.
func (n *Node) release(c *WatchConn) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.watches--; c.watches == 0 {
		n.watchConns = slices.DeleteFunc(n.watchConns, func(other *WatchConn) bool { return other == c })
	}
	return c.watches == 0
}

// close ends all connections. Closing one fails only if it is closed already.
func (n *Node) close() {
	n.mu.Lock()
	watchConns := n.watchConns
	n.isClosed, n.watchConns = true, nil
	n.mu.Unlock()
	n.Conn.Close()
	for _, c := range watchConns {
		c.Close()
	}
}
