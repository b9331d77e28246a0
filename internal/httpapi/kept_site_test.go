package httpapi_test

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/httpapi"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/sys/spool"
	"github.com/cleatkv/cleat/test/wait"
)

// laggingServer lets the API keep every login, and never learns that a bucket has changed.
type laggingServer struct{}

func (laggingServer) Park() bool                { return true }
func (laggingServer) Resume() bool              { return true }
func (laggingServer) BucketVersion(string) any  { return 1 }
func (laggingServer) Relayed(int)               {}
func (laggingServer) UploadOwner([]byte) string { return "" }

// newLaggingSite returns a site whose requests share one connection to a laggingServer, and the number of its logins.
func newLaggingSite(t *testing.T) (*site, *atomic.Int64) {
	s, logins := newSite(t, ""), new(atomic.Int64)
	server := preauth.NewHTTPServer(preauth.HTTPOptions{Logger: slog.New(slog.DiscardHandler), Handler: &httpapi.Handler{
		Dial: func(*http.Request) (net.Conn, error) {
			logins.Add(1)
			conn, err := net.Dial("tcp", s.js.Conn().ConnectedAddr())
			return &httpapi.Conn{Conn: conn, Memory: laggingServer{}, Parker: laggingServer{}}, err
		},
		AuthDemanded: func() bool { return false }, Timeout: time.Minute, Stopping: t.Context(),
		Uploads: spool.NewUploads(1 << 20), KeptMax: 1,
	}})
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	s.url, s.client.Transport = fmt.Sprint("http://", l.Addr()), &http.Transport{MaxConnsPerHost: 1}
	return s, logins
}

// A late reply to a failed request could otherwise arrive during the next one.
func TestLoginIsNotKeptAfterAFailedRequest(t *testing.T) {
	s, logins := newLaggingSite(t)
	s.want(200, "", "PUT B/k text")
	s.want(404, "", "GET B/missing")
	s.want(409, "", "POST /v1/incr/B/k")
	if n := logins.Load(); n != 1 {
		t.Fatalf("three requests took %d logins, want 1", n)
	}
	s.want(200, "text", "GET B/k")
	if logins.Load() != 2 {
		t.Error("the login of the failed request was kept")
	}
}

// A promotion moves a mirror's keys to other subjects, and a get at the old ones is not refused.
func TestMirrorIsNotKeptOpen(t *testing.T) {
	s, _ := newLaggingSite(t)
	must(s.kv.PutString(t.Context(), "k", "old"))
	must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "KV_B"}}))
	mirror := must(s.js.Stream(t.Context(), "KV_M"))
	wait.True(t, "the mirror to have the key", func() bool { return must(mirror.Info(t.Context())).State.Msgs == 1 })
	s.want(200, "old", "GET M/k")

	config := mirror.CachedInfo().Config
	config.Mirror, config.MirrorDirect, config.Subjects = nil, false, []string{"$KV.M.>"}
	must(s.js.UpdateStream(t.Context(), config))
	must(s.js.Publish(t.Context(), "$KV.M.k", []byte("new")))
	s.want(200, "new", "GET M/k")
}
