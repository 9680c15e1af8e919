package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"
)

const (
	startTimeout = 5 * time.Minute
	stopTimeout  = 30 * time.Second
	logTailBytes = 2000
)

// A sandbox owns a scratch directory and the servers that run in it.
type sandbox struct {
	ctx     context.Context
	cancel  context.CancelFunc
	dir     string
	running sync.WaitGroup
	// wrapper is the command under which servers run, if any.
	wrapper []string
	// lastPid is the process of the server that was started last.
	lastPid int
	// isKept leaves the directory for an investigation.
	isKept bool
}

func newSandbox(parent context.Context) (*sandbox, error) {
	dir, err := os.MkdirTemp("", "meridian-peers-")
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(parent)
	return &sandbox{ctx: ctx, cancel: cancel, dir: dir}, nil
}

func (s *sandbox) close() {
	s.cancel()
	s.running.Wait()
	if !s.isKept {
		os.RemoveAll(s.dir)
	}
}

// folder creates a directory for one server.
func (s *sandbox) folder(name string) (string, error) {
	return os.MkdirTemp(s.dir, name+"-")
}

// start runs a server and waits until isReady holds.
func (s *sandbox) start(isReady func() bool, program string, args ...string) error {
	output, err := os.CreateTemp(s.dir, filepath.Base(program)+"-*.log")
	if err != nil {
		return err
	}
	defer output.Close()
	words := slices.Concat(s.wrapper, []string{program}, args)
	cmd := exec.CommandContext(s.ctx, words[0], words[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = output, output, stopTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if err := cmd.Start(); err != nil {
		return err
	}
	s.lastPid = cmd.Process.Pid
	exited := make(chan error, 1)
	s.running.Add(1)
	go func() {
		defer s.running.Done()
		exited <- cmd.Wait()
	}()
	failed := func(what string) error {
		text, _ := os.ReadFile(output.Name())
		return fmt.Errorf("%s %s:\n%s", program, what, text[max(0, len(text)-logTailBytes):])
	}
	for deadline := time.After(startTimeout); !isReady(); {
		select {
		case err := <-exited:
			return failed(fmt.Sprintf("exited (%v)", err))
		case <-deadline:
			return failed("did not become ready")
		case <-time.After(200 * time.Millisecond):
		}
	}
	return nil
}

// output runs a program to its end and returns what it printed.
func (s *sandbox) output(program string, args ...string) ([]byte, error) {
	text, err := exec.CommandContext(s.ctx, program, args...).Output()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return text, fmt.Errorf("%s: %w: %s%s", program, err, text, exit.Stderr)
	}
	return text, err
}

// runAll runs commands until one fails.
func (s *sandbox) runAll(commands ...[]string) error {
	for _, words := range commands {
		if _, err := s.output(words[0], words[1:]...); err != nil {
			return err
		}
	}
	return nil
}

// wait ends early if the run is interrupted.
func (s *sandbox) wait(duration time.Duration) {
	select {
	case <-s.ctx.Done():
	case <-time.After(duration):
	}
}

func freePort(host string) (string, error) {
	listener, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return "", err
	}
	defer listener.Close()
	return strconv.Itoa(listener.Addr().(*net.TCPAddr).Port), nil
}

func listensAt(address string) func() bool {
	return func() bool {
		connection, err := net.DialTimeout("tcp", address, time.Second)
		return err == nil && connection.Close() == nil
	}
}
