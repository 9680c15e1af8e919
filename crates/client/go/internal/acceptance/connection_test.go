package acceptance

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
	"meridian.example/meridian/meridiantest"
)

func (c *cluster) testRouting(t *testing.T) {
	var used *grpc.ClientConn
	record := func(ctx context.Context, method string, in, out any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if method == pb.Kv_Get_FullMethodName {
			used = conn
		}
		return invoke(ctx, method, in, out, conn, options...)
	}
	ctx, client := patiently(t), must(connect(t, meridian.Config{
		Endpoints: []string{c.Node(t, "eu-1").GRPC}, Datacenter: "us", DialOptions: []grpc.DialOption{grpc.WithUnaryInterceptor(record)},
	}))(t)
	table := must(client.CreateTable(ctx, "single.kv", meridian.TableOptions{Replication: map[string]uint32{"us": 1}}))(t)
	for _, key := range []string{"a", "b", "c", "d", "e", "f", "{a}x", "{}x", "x{b", "\x00\xff"} {
		eventually(t, "a read goes to the only replica", func() bool {
			must(table.Get(ctx, key))(t)
			stored := must(pb.NewKvClient(used).Replicas(ctx, &pb.GetRequest{Table: table.Name(), Key: []byte(key)}))(t)
			return used.Target() == "passthrough:///"+c.Node(t, stored.Replicas[0].Node).GRPC
		})
	}
}

func TestTLSAndLogins(t *testing.T) {
	const secret, password = "bootstrap-secret", "correct hörse"
	ctx, c := patiently(t), meridiantest.NewCluster(t, "--topology", "one-node", "--secure", "--set", "listen.password="+secret)
	config := meridian.Config{TLS: &tls.Config{RootCAs: x509.NewCertPool()}, Password: secret}
	config.Endpoints = c.Endpoints(t, "local")
	config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(c.Directory, "certs", "ca.crt")))(t))
	must(must(connect(t, config))(t).CreateTable(ctx, "app.kv", meridian.TableOptions{}))(t)
	file := filepath.Join(t.TempDir(), "password")
	check(t, os.WriteFile(file, []byte(password), 0o600))
	c.Run(t, "user", "create", "ann", "--role", "write:app.kv", "--new-password-file", file, "--password", secret)

	config.User, config.Password = "ann", password
	ann := must(connect(t, config))(t)
	check(t, ann.Table("app.kv").Put(ctx, "k", nil))
	failsWith(t, ann.Table("redis.db0").Put(ctx, "k", nil), meridian.ErrForbidden)
	config.Password = "wrong"
	failsWith(t, errorOf(connect(t, config)), meridian.ErrUnauthenticated)
	config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	failsWith(t, errorOf(connect(t, config)), meridian.ErrNotReached)
}
