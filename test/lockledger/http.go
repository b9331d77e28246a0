package lockledger

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// httpContender follows the manual's rules for the HTTP API.
type httpContender struct {
	runner
	client   *http.Client
	failures atomic.Int64 // selects the server
}

type httpReply struct {
	Token uint64
	Valid float64 `json:"valid_seconds"`

	status int // 0 without a reply
	sent   time.Time
}

// overHTTP returns one turn of an HTTP contender.
func (r runner) overHTTP() func() {
	roots := x509.NewCertPool()
	if ca := r.getenv("NATS_CA"); ca != "" {
		pem, err := os.ReadFile(ca)
		r.must(err)
		roots.AppendCertsFromPEM(pem)
	}
	c := &httpContender{runner: r, client: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}}
	r.t.Cleanup(c.client.CloseIdleConnections)
	return c.turn
}

func (c *httpContender) turn() {
	lock := fmt.Sprintf("locks/%s/%s?id=%s", c.bucket, c.Key, rand.Text())
	defer c.send(c.ctx, c.TTL, http.MethodDelete, lock+"&final", "") // If the release fails, the lock expires.
	var grant httpReply
	for grant.status != http.StatusOK || c.remaining(grant) <= 0 {
		if !loop.Sleep(c.ctx, 100*time.Millisecond) {
			return
		}
		grant = c.send(c.ctx, time.Minute, http.MethodPost, fmt.Sprint(lock, "&ttl=", c.TTL), "")
	}

	var renewing sync.WaitGroup
	defer renewing.Wait()
	held, lose := context.WithCancel(context.Background())
	defer lose()
	expiry := time.AfterFunc(c.remaining(grant), lose)
	defer expiry.Stop()
	renewing.Go(func() {
		for loop.Sleep(held, c.TTL/5) {
			switch renewal := c.send(held, c.TTL/4, http.MethodPut, lock, ""); {
			case renewal.Token == grant.Token:
				expiry.Reset(c.remaining(renewal))
			case !renewal.outage():
				lose()
			}
		}
	})
	c.work(held, grant.Token, func() bool {
		steps := fmt.Sprintf(`{"steps": [{"op": "check", "key": "%s", "revision": %d}, {"op": "put", "key": "%[1]s.data", "value": "%d"}]}`,
			c.Key, grant.Token)
		return c.send(c.ctx, c.TTL, http.MethodPost, "txn/"+c.bucket, steps).status == http.StatusOK
	})
}

// remaining returns how long a reply still lets the holder work. A quarter of the TTL is left for stopping.
func (c *httpContender) remaining(r httpReply) time.Duration {
	return time.Duration(r.Valid*float64(time.Second)) - time.Since(r.sent) - c.TTL/4
}

func (r httpReply) outage() bool { return r.status == 0 || r.status >= http.StatusInternalServerError }

// send makes one request. After an outage, the next one goes to another server.
func (c *httpContender) send(ctx context.Context, timeout time.Duration, method, path, body string) httpReply {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	servers, reply := strings.Split(c.Servers, ","), httpReply{sent: time.Now()}
	req, err := http.NewRequestWithContext(ctx, method, servers[int(c.failures.Load())%len(servers)]+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		c.t.Error(err)
		return reply
	}
	if user := c.getenv("NATS_USER"); user != "" {
		req.SetBasicAuth(user, c.getenv("NATS_PASSWORD"))
	}
	if response, err := c.client.Do(req); err == nil {
		defer response.Body.Close()
		if json.NewDecoder(response.Body).Decode(&reply) == nil {
			reply.status = response.StatusCode
		}
	}
	if reply.outage() {
		c.failures.Add(1)
	}
	return reply
}
