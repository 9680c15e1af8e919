package meridiantest_test

import (
	"errors"
	"io/fs"
	"os"
	"testing"

	"meridian.example/meridian"
	"meridian.example/meridian/meridiantest"
)

func TestACartKeepsTheWritesOfBothSides(t *testing.T) {
	ctx, cluster := t.Context(), meridiantest.NewCluster(t)
	cluster.Run(t, "table", "create", "shop.carts")
	us, eu := cluster.Client(t, "us").Table("shop.carts"), cluster.Client(t, "eu").Table("shop.carts")
	cluster.Partition(t, "us", "eu")
	written := errors.Join(us.Put(ctx, "ann", []byte("milk")), eu.Put(ctx, "ann", []byte("tea")))
	cluster.Kill(t, "eu")
	cluster.Start(t, "eu")
	cluster.Heal(t)
	cluster.Converge(t)
	if row, err := eu.Get(ctx, "ann"); len(row.Values) != 2 {
		t.Fatal(row, written, err)
	}
}

func TestAClusterEndsWithItsTest(t *testing.T) {
	// A command that used this address would fail.
	t.Setenv("MERIDIAN_ADDRESS", "no address")
	var cluster *meridiantest.Cluster
	var client *meridian.Client
	if !t.Run("owner", func(t *testing.T) {
		cluster = meridiantest.NewCluster(t, "--datacenters", "ap")
		cluster.Run(t, "table", "create", "shop.carts")
		client = cluster.Client(t, "ap")
	}) {
		return
	}
	if _, err := os.Stat(cluster.Directory); !errors.Is(err, fs.ErrNotExist) {
		t.Error("the directory is left:", err)
	}
	if _, err := client.Table("shop.carts").Get(t.Context(), "ann"); !errors.Is(err, meridian.ErrClosed) {
		t.Error("the client is open:", err)
	}
}
