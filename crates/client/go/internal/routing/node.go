package routing

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"meridian.example/meridian/internal/calls"
	pb "meridian.example/meridian/meridianpb"
)

const avoidFor = 10 * time.Second

type identity struct{ cluster, name, datacenter string }

func (i identity) matches(routes *pb.GetRoutesResponse) bool {
	// A cluster has two IDs while it changes its secret.
	ids := strings.Split(i.cluster, "+")
	return i.name == routes.Node && i.datacenter == routes.Datacenter &&
		slices.ContainsFunc(strings.Split(routes.ClusterId, "+"), func(id string) bool { return slices.Contains(ids, id) })
}

// A Node is a configured endpoint or an advertised address.
type Node struct {
	Address string
	Conn    *grpc.ClientConn // For everything but watches.
	Calls   calls.Carrier

	router     *Router
	isEndpoint bool
	heardAt    atomic.Int64 // Nanoseconds since Router.createdAt.
	uploading  atomic.Int64 // The bytes of the unanswered large requests.

	mu           sync.Mutex
	identity     identity // What an advertised address must report, or what is known of an endpoint.
	isVerified   bool     // A probe has succeeded since the last failure.
	isDown       bool     // According to another node of its datacenter.
	avoidedUntil time.Time
	fastestProbe time.Duration
	runningProbe *probe
	watchConns   []*WatchConn
	isClosed     bool
}

// IsAddress reports whether text has the form host:port.
func IsAddress(text string) bool {
	host, port, _ := net.SplitHostPort(text)
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number > 0 && host != "" && !strings.ContainsAny(host, "/?# \t\r\n")
}

// datacenter is empty while that of an endpoint is unknown.
func (n *Node) datacenter() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.identity.datacenter
}

// isReady reports whether a request needs no probe first.
func (n *Node) isReady() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	// The next connection can lead to another process.
	n.isVerified = n.isVerified && n.Conn.GetState() == connectivity.Ready
	return n.isVerified
}

func (n *Node) isAvoided() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.isDown || time.Now().Before(n.avoidedUntil)
}

// Avoid makes calls try the node last for a while.
func (n *Node) Avoid() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isVerified, n.avoidedUntil = false, time.Now().Add(avoidFor)
	n.router.failures.Add(1)
}

// describe records what another node says about this one.
func (n *Node) describe(member *pb.RouteNode, source *pb.GetRoutesResponse) {
	n.mu.Lock()
	defer n.mu.Unlock()
	// An endpoint can be a tunnel, so its own answer takes precedence.
	if listed := (identity{source.ClusterId, member.Name, member.Datacenter}); !n.isEndpoint || n.identity.name == "" {
		n.identity, n.isVerified = listed, n.isVerified && n.identity == listed
	}
	// A node in a partitioned datacenter sees healthy nodes elsewhere as down.
	n.isDown = !member.Up && member.Datacenter == source.Datacenter
}
