package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

const cassandraVersion = "5.0.9"

// Cassandra needs these packages of the JDK, by module.
var openedPackages = map[string]string{
	"java.base": `java.io java.lang java.lang.module java.lang.reflect java.math java.net java.nio java.util
		java.util.concurrent java.util.concurrent.atomic jdk.internal.loader jdk.internal.math
		jdk.internal.misc jdk.internal.module jdk.internal.ref jdk.internal.reflect sun.nio.ch`,
	"java.management.rmi": "com.sun.jmx.remote.internal.rmi",
	"java.rmi":            "sun.rmi.registry sun.rmi.server",
	"java.sql":            "java.sql",
	"jdk.management":      "com.sun.management.internal",
}

// fetchCassandra has Maven copy Cassandra and its dependencies, and returns their directory.
func fetchCassandra(s *sandbox) (string, error) {
	dir, err := s.folder("maven")
	if err != nil {
		return "", err
	}
	pom, jars := filepath.Join(dir, "pom.xml"), filepath.Join(dir, "jars")
	project := `<project><modelVersion>4.0.0</modelVersion>
		<groupId>meridian</groupId><artifactId>peers</artifactId><version>0</version>
		<dependencies><dependency><groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId>
		<version>` + cassandraVersion + `</version></dependency></dependencies></project>`
	if err := os.WriteFile(pom, []byte(project), 0o600); err != nil {
		return "", err
	}
	log.Print("fetching Cassandra with Maven")
	_, err = s.output("mvn", "-q", "-B", "-f", pom, "dependency:copy-dependencies", "-DoutputDirectory="+jars)
	return jars, err
}

// startCassandra starts three nodes with trie memtables and BTI SSTables, and returns their addresses.
func startCassandra(s *sandbox) ([]string, error) {
	jars, err := fetchCassandra(s)
	if err != nil {
		return nil, err
	}
	agents, _ := filepath.Glob(filepath.Join(jars, "jamm-*.jar"))
	if len(agents) == 0 {
		return nil, fmt.Errorf("the jamm agent is missing from %s", jars)
	}
	hosts := []string{"127.0.0.11", "127.0.0.12", "127.0.0.13"}
	internode, err := freePort(hosts[0])
	if err != nil {
		return nil, err
	}
	native, err := freePort(hosts[0])
	if err != nil {
		return nil, err
	}
	var addresses []string
	for _, host := range hosts {
		log.Printf("starting Cassandra on %s", host)
		dir, err := s.folder("cassandra")
		if err != nil {
			return nil, err
		}
		if err := configureCassandra(dir, host, hosts[0], internode, native); err != nil {
			return nil, err
		}
		address := net.JoinHostPort(host, native)
		if err := s.start(listensAt(address), "java", javaArguments(dir, jars, agents[0])...); err != nil {
			return nil, err
		}
		addresses = append(addresses, address)
	}
	return addresses, nil
}

func configureCassandra(dir, host, seed, internode, native string) error {
	type object = map[string]any
	// JSON is valid YAML.
	settings, err := json.Marshal(object{
		"cluster_name": "peers", "listen_address": host, "rpc_address": host,
		"storage_port": json.Number(internode), "native_transport_port": json.Number(native),
		"partitioner": "Murmur3Partitioner", "endpoint_snitch": "SimpleSnitch", "num_tokens": 16,
		"auto_bootstrap": false, "commitlog_sync": "periodic", "commitlog_sync_period": "10s",
		"storage_compatibility_mode": "NONE", "memtable_allocation_type": "offheap_objects",
		"memtable": object{"configurations": object{"default": object{"class_name": "TrieMemtable"}}},
		"sstable":  object{"selected_format": "bti"},
		"seed_provider": []object{{
			"class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
			"parameters": []object{{"seeds": net.JoinHostPort(seed, internode)}},
		}},
	})
	if err != nil {
		return err
	}
	// Without a configuration, Logback logs every request at the debug level.
	logging := `<configuration><appender name="console" class="ch.qos.logback.core.ConsoleAppender">
		<encoder><pattern>%level %message%n</pattern></encoder></appender>
		<root level="WARN"><appender-ref ref="console"/></root></configuration>`
	if err := os.WriteFile(filepath.Join(dir, "logback.xml"), []byte(logging), 0o600); err != nil {
		return err
	}
	if err := os.Mkdir(filepath.Join(dir, "triggers"), 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "cassandra.yaml"), settings, 0o600)
}

func javaArguments(dir, jars, agent string) []string {
	args := []string{
		"-Xms3g", "-Xmx3g", "-XX:+UseG1GC", "-javaagent:" + agent, "-Djdk.attach.allowAttachSelf=true",
		"-Dcassandra-foreground=yes", "-Dcassandra.storagedir=" + dir,
		"-Dcassandra.config=file://" + filepath.Join(dir, "cassandra.yaml"),
		"-cp", dir + ":" + filepath.Join(jars, "*"),
	}
	for module, packages := range openedPackages {
		for _, name := range strings.Fields(packages) {
			args = append(args, "--add-opens="+module+"/"+name+"=ALL-UNNAMED")
		}
	}
	return append(args, "org.apache.cassandra.service.CassandraDaemon")
}

// A cqlStore reads and writes one table at LOCAL_QUORUM, through a token-aware driver.
type cqlStore struct{ session *gocql.Session }

func connectCQL(addresses []string) (cqlStore, error) {
	cluster := gocql.NewCluster(addresses...)
	_, port, _ := net.SplitHostPort(addresses[0])
	if _, err := fmt.Sscan(port, &cluster.Port); err != nil {
		return cqlStore{}, err
	}
	cluster.Consistency, cluster.Timeout = gocql.LocalQuorum, time.Minute
	admin, err := cluster.CreateSession()
	if err != nil {
		return cqlStore{}, err
	}
	defer admin.Close()
	for _, statement := range []string{
		"CREATE KEYSPACE peers WITH replication = {'class': 'NetworkTopologyStrategy', 'datacenter1': 3}",
		"CREATE TABLE peers.kv (key text PRIMARY KEY, value blob)",
	} {
		if err := admin.Query(statement).Exec(); err != nil {
			return cqlStore{}, err
		}
	}
	cluster.Keyspace = "peers"
	cluster.PoolConfig.HostSelectionPolicy = gocql.TokenAwareHostPolicy(gocql.RoundRobinHostPolicy())
	session, err := cluster.CreateSession()
	return cqlStore{session}, err
}

func (c cqlStore) put(ctx context.Context, _ int, key string, value []byte) error {
	return c.session.Query("INSERT INTO kv (key, value) VALUES (?, ?)", key, value).ExecContext(ctx)
}

func (c cqlStore) get(ctx context.Context, _ int, key string) (value []byte, err error) {
	err = c.session.Query("SELECT value FROM kv WHERE key = ?", key).ScanContext(ctx, &value)
	return value, err
}
