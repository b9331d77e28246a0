//go:build linux

package memory

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const (
	slowClients = 300
	largeValue  = 1_000_000
)

// errRetry is an error that tells the client to repeat its request.
var errRetry = errors.New("the server says to retry")

// visitor is one client of a bucket whose key i has a value of its own.
type visitor struct {
	ctx context.Context
	b   *bucket
	i   int

	nc *nats.Conn // nil over HTTP
	js jetstream.JetStream

	web *http.Client
	url string
}

// requestKind is what each of the slow clients does.
type requestKind struct {
	name      string
	sendBytes int // after which its upload stalls
	nats      func(*visitor) error
	http      func(*visitor) error
	short     string // the transport on which -short runs it
}

var requestKinds = []requestKind{
	{"get", mib, (*visitor).gets, (*visitor).httpGet, "NATS HTTP"},
	{"get through the API", mib, (*visitor).storedGet, nil, ""},
	{"get of many keys", mib, (*visitor).multiGet, nil, ""},
	{"range page", mib, (*visitor).rangePage, (*visitor).httpPage, ""},
	{"watch", mib, (*visitor).watch, (*visitor).httpWatch, "WebSocket"},
	{"pull", mib, (*visitor).pull, nil, ""},
	{"small gets", mib, (*visitor).smallGets, nil, ""},
	{"put", largeValue / 4 * 3, (*visitor).put, (*visitor).httpPut, "NATS"},
	{"transaction", largeValue / 2 * 3, (*visitor).transact, (*visitor).httpTransact, ""},
}

// overloaded is a server with all ports, and a bucket of large values.
type overloaded struct {
	*bucket
	server *process.Server
	urls   map[string]string // by transport
}

// For every kind of request and every transport, 300 slow clients must neither exceed the limit nor hold back a fast one.
// All must finish once their links are fast.
func TestSlowClients(t *testing.T) {
	t.Parallel()
	ws, web := must(port.Address()), must(port.Address())
	s := startWith(t, 1, 256, fmt.Sprintf("websocket { listen: %q, no_tls: true }\nkv { http: %q }", ws, web))
	o := s.fillLarge(jetstream.KeyValueConfig{}, s.servers[0])
	o.urls["WebSocket"], o.urls["HTTP"] = "ws://"+ws, "http://"+web
	for _, transport := range []string{"NATS", "WebSocket", "HTTP"} {
		o.runAll(t, transport, requestKinds)
	}
}

// TLS keeps an encrypted copy of what the socket has not taken.
func TestSlowClientsWithTLS(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	public, private, err := ed25519.GenerateKey(nil)
	check(t, err)
	template, file := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0)}, filepath.Join(t.TempDir(), "server.pem")
	check(t, os.WriteFile(file, slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: must(x509.CreateCertificate(rand.Reader, template, template, public, private))}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(private))}),
	), 0o600))
	s := startWith(t, 1, 256, fmt.Sprintf("allow_non_tls: true\ntls { cert_file: %q, key_file: %[1]q, timeout: 60 }", file))
	o := s.fillLarge(jetstream.KeyValueConfig{}, s.servers[0])
	o.urls["TLS"] = o.urls["NATS"]
	o.runAll(t, "TLS", requestKinds)
}

// The clients' server has no replica, so it learns the size of a reply only when that has arrived.
func TestSlowClientsWithoutReplica(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	s := start(t, 3, 256)
	o := s.fillLarge(jetstream.KeyValueConfig{Placement: &jetstream.Placement{Tags: []string{s.servers[1].Name}}}, s.servers[0])
	o.runAll(t, "NATS", slices.DeleteFunc(slices.Clone(requestKinds), func(k requestKind) bool {
		return k.name == "watch" || k.name == "pull" // See TestRemoteWatchers.
	}))
}

func TestSlowClientsOfReplicas(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	s := start(t, 3, 256)
	o := s.fillLarge(jetstream.KeyValueConfig{Replicas: 3}, nil)
	_, followers := s.roles(o.name)
	o.server, o.urls["NATS"] = followers[0], followers[0].URL()
	o.runAll(t, "NATS", requestKinds)
}

// Watchers that run on another server get the same values, which the clients' server holds once.
func TestRemoteWatchers(t *testing.T) {
	effort.Long(t)
	t.Parallel()
	s := start(t, 3, 256)
	o := s.fillLarge(jetstream.KeyValueConfig{Placement: &jetstream.Placement{Tags: []string{s.servers[1].Name}}}, s.servers[0])
	o.run(t, "NATS", requestKind{sendBytes: mib, nats: func(v *visitor) error {
		v.i = 0
		return v.watch()
	}})
}

func (s *site) fillLarge(cfg jetstream.KeyValueConfig, server *process.Server) *overloaded {
	b := &bucket{site: s, valueBytes: largeValue, revisions: map[int]uint64{}}
	for _, b.name = range []string{"uploads", "files"} {
		cfg.Bucket = b.name
		wait.For(s, "bucket "+b.name, func() (err error) {
			b.KeyValue, err = s.js.CreateKeyValue(s.Context(), cfg)
			return err
		})
	}
	b.put(first(slowClients + 2))
	must(b.Put(s.Context(), "small", make([]byte, 1000)))
	o := &overloaded{bucket: b, server: server, urls: map[string]string{}}
	if server != nil {
		o.urls["NATS"] = server.URL()
	}
	return o
}

func (o *overloaded) runAll(t *testing.T, transport string, kinds []requestKind) {
	for _, kind := range kinds {
		if transport == "HTTP" && kind.http == nil {
			continue
		}
		t.Run(transport+"/"+kind.name, func(t *testing.T) {
			if !strings.Contains(kind.short, transport) {
				effort.Long(t)
			}
			o.run(t, transport, kind)
		})
	}
}

func (o *overloaded) visit(ctx context.Context, t *testing.T, transport string, i int, links *slowLinks) *visitor {
	v := &visitor{ctx: ctx, b: o.bucket, i: i, url: o.urls[transport]}
	connections := new(http.Transport)
	options := []nats.Option{nats.Timeout(patience), nats.FlusherTimeout(patience), nats.NoReconnect()}
	if links != nil {
		connections.DialContext, options = links.DialContext, append(options, nats.SetCustomDialer(links))
	}
	if transport == "TLS" {
		options = append(options, nats.Secure(&tls.Config{InsecureSkipVerify: true}))
	}
	if transport == "HTTP" {
		v.web = &http.Client{Transport: connections}
		t.Cleanup(connections.CloseIdleConnections)
		return v
	}
	v.nc = must(nats.Connect(v.url, options...))
	t.Cleanup(v.nc.Close)
	v.js = must(jetstream.New(v.nc))
	return v
}

func (o *overloaded) run(t *testing.T, transport string, kind requestKind) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	links := &slowLinks{sendBytes: kind.sendBytes, released: make(chan struct{})}
	request := kind.nats
	if transport == "HTTP" {
		request = kind.http
	}
	visitors := make([]*visitor, slowClients)
	for i := range visitors {
		visitors[i] = o.visit(ctx, t, transport, i, links)
	}
	var running sync.WaitGroup
	defer running.Wait()
	defer links.release()
	links.throttled.Store(true)
	for _, v := range visitors {
		running.Go(func() {
			if err := v.persist(request); err != nil && ctx.Err() != context.Canceled {
				t.Errorf("slow client %d: %v", v.i, err)
				cancel()
			}
		})
	}
	wait.True(t, "all requests to begin", func() bool { return links.active.Load() >= slowClients || t.Failed() })
	var peak int64
	for end := time.Now().Add(effort.Pick(time.Second, 4*time.Second)); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		peak = max(peak, process.ProcField(o.server.Pid(), "status", "RssAnon"))
	}

	// The first slow download would end after 15 s, and the uploads never.
	quick, stop := context.WithTimeout(ctx, 10*time.Second)
	defer stop()
	fast, began := o.visit(quick, t, transport, slowClients-1, nil), time.Now()
	steps := []func(*visitor) error{(*visitor).gets, (*visitor).put, func(v *visitor) error { return v.nc.FlushWithContext(quick) }}
	if transport == "HTTP" {
		steps = []func(*visitor) error{(*visitor).httpGet, (*visitor).httpPut}
	}
	for i, step := range steps {
		if err := fast.persist(step); err != nil {
			t.Errorf("step %d of the fast client: %v", i, err)
		}
	}
	t.Logf("the server took %d MiB, and the fast client %s", peak>>10, time.Since(began).Round(time.Millisecond))
}

// persist repeats a request while the server says so.
func (v *visitor) persist(request func(*visitor) error) error {
	for {
		err := request(v)
		if !errors.Is(err, errRetry) {
			return err
		}
		select {
		case <-time.After(time.Second + time.Duration(v.i)*10*time.Millisecond):
		case <-v.ctx.Done():
			return err
		}
	}
}

// The largest value and transaction fit the smallest limit.
func TestLargestWrites(t *testing.T) {
	t.Parallel()
	s := start(t, effort.Pick(1, 3), 128*100/85) // GOMEMLIMIT is 128 MiB.
	b := s.create("uploads", jetstream.FileStorage, mib)
	b.put(first(3))
	v := &visitor{ctx: t.Context(), b: b, nc: s.js.Conn(), js: s.js}
	for range 3 {
		check(t, v.commit(16, make([]byte, mib-200)))
	}
	if err := v.commit(17, make([]byte, mib-200)); err == nil || !strings.Contains(err.Error(), "16 MiB") {
		t.Errorf("a transaction above the limit: %v", err)
	}
}
