package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/test/process"
	"github.com/nats-io/nats.go"
)

var noiseFor = flag.String("noise-for", "", "internal: run the load named by -only against these server URLs")

// startNoise runs a load in a child process until stop is called. In this process, the noisy account's replies would
// delay the quiet account's client, and the benchmark would measure the Go client instead of the servers.
func startNoise(l load, all []*process.Server) (stop func() error, err error) {
	if l.subject == "" && l.run == nil {
		return func() error { return nil }, nil
	}
	var urls []string
	for _, s := range all {
		urls = append(urls, s.URL())
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	child := exec.Command(self, slices.Concat(os.Args[1:], []string{"-only", l.name, "-noise-for", strings.Join(urls, ",")})...)
	child.Stderr = os.Stderr
	stdin, inErr := child.StdinPipe()
	stdout, outErr := child.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	if err := child.Start(); err != nil {
		return nil, err
	}
	stop = func() error { return errors.Join(stdin.Close(), child.Wait()) }
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		return nil, errors.Join(fmt.Errorf("the load did not start: %w", err), stop())
	}
	return stop, nil
}

// makeNoise is the child process. It prints a line once its load runs, and returns when its input is closed.
func makeNoise() error {
	all, urls := loads(), strings.Split(*noiseFor, ",")
	i := slices.IndexFunc(all, func(l load) bool { return l.name == *only })
	if i < 0 {
		return fmt.Errorf("no load is named %q", *only)
	}
	l := all[i]
	for i := range *clients {
		nc, err := nats.Connect(urls[i%len(urls)], nats.UserInfo("noisy", "pw"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		if err != nil {
			return err
		}
		go l.loop(context.Background(), nc)
	}
	fmt.Println("started")
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// loop sends the load's requests over one connection until ctx ends.
func (l load) loop(ctx context.Context, nc *nats.Conn) {
	if l.run != nil {
		l.run(ctx, nc)
	}
	for ctx.Err() == nil {
		_, _ = nc.RequestMsgWithContext(ctx, &nats.Msg{Subject: l.subject, Header: l.header, Data: l.body})
	}
}
