package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"time"
)

// An etcdStore calls etcd over gRPC, because the JSON gateway would add to the server's CPU time.
type etcdStore struct {
	members []string
	// connections holds one HTTP/2 connection per client.
	connections []*http.Client
}

// startEtcd starts three members. They may not have elected a leader yet.
func startEtcd(s *sandbox) (subject, error) {
	var addresses []string
	for len(addresses) < 6 {
		port, err := freePort(loopback)
		if err != nil {
			return subject{}, err
		}
		if address := net.JoinHostPort(loopback, port); !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	etcd, raft := etcdStore{members: addresses[:3]}, addresses[3:]
	cluster := fmt.Sprintf("etcd0=http://%s,etcd1=http://%s,etcd2=http://%s", raft[0], raft[1], raft[2])
	var pids []int
	for n, address := range etcd.members {
		name := fmt.Sprint("etcd", n)
		err := s.start(listensAt(address), "etcd", "--name="+name, "--data-dir="+filepath.Join(s.dir, name),
			"--advertise-client-urls=http://"+address, "--initial-advertise-peer-urls=http://"+raft[n],
			"--listen-client-urls=http://"+address, "--listen-peer-urls=http://"+raft[n], "--initial-cluster="+cluster)
		if err != nil {
			return subject{}, err
		}
		pids = append(pids, s.lastPid)
	}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	for range clients {
		transport := &http.Transport{Protocols: &protocols, DisableCompression: true}
		etcd.connections = append(etcd.connections, &http.Client{Transport: transport, Timeout: time.Minute})
	}
	return subject{name: "etcd", store: etcd, pids: pids}, nil
}

func (e etcdStore) put(ctx context.Context, client int, key string, value []byte) error {
	message := slices.Concat(protobufField(1, []byte(key)), protobufField(2, value))
	// A gRPC message starts with a compression flag and its length.
	body := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	url := "http://" + e.members[client%len(e.members)] + "/etcdserverpb.KV/Put"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/grpc")
	reply, err := e.connections[client].Do(request)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if _, err := io.Copy(io.Discard, reply.Body); err != nil {
		return err
	}
	if reply.Trailer.Get("Grpc-Status") != "0" {
		return fmt.Errorf("etcd refused a put: %s%s", reply.Header.Get("Grpc-Message"), reply.Trailer.Get("Grpc-Message"))
	}
	return nil
}

func (etcdStore) get(context.Context, int, string) ([]byte, error) {
	return nil, errors.ErrUnsupported
}

func protobufField(number byte, value []byte) []byte {
	const lengthDelimited = 2
	return append(binary.AppendUvarint([]byte{number<<3 | lengthDelimited}, uint64(len(value))), value...)
}
