package leaf

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/sys/dialname"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wire"
)

// dialer maintains the connection to one configured remote.
type dialer struct {
	svc    *Service
	remote Remote
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		discovered []string      // addresses that the remote advertised
		backoff    time.Duration // minimum delay before the next attempt
	}
}

// Delays after errors that an immediate retry would not fix.
const (
	retryAfterLoop        = 30 * time.Second
	retryAfterSameCluster = 30 * time.Second
	retryAfterError       = 5 * time.Second
)

func retryDelayFor(remoteError string) time.Duration {
	switch {
	case strings.Contains(remoteError, errLoop):
		return retryAfterLoop
	case strings.Contains(remoteError, errSameCluster):
		return retryAfterSameCluster
	}
	return retryAfterError
}

// key identifies a remote by all of its settings, so that a reload reconnects if any of them changed.
func (r *Remote) key() string {
	return fmt.Sprint(r.URLs, r.Account, r.Credentials, r.NKey, r.Hub, r.DenyImports, r.DenyExports, r.NoRandomize, r.KeepURLs,
		r.Isolate, r.AskIsolate, r.FirstInfo, r.DialTimeout, r.Disabled, r.TLSFingerprint)
}

// setRemotes starts a dialer for each new remote and stops the dialers of removed ones.
func (s *Service) setRemotes(remotes []Remote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	configured := make(map[string]bool)
	for _, r := range remotes {
		if r.Disabled || s.ctx.Err() != nil {
			continue
		}
		key := r.key()
		configured[key] = true
		if s.mu.dialers[key] != nil {
			continue
		}
		ctx, cancel := context.WithCancel(s.ctx)
		d := &dialer{svc: s, remote: r, cancel: cancel}
		s.mu.dialers[key] = d
		s.running.Go(func() { d.run(ctx) })
	}
	for key, d := range s.mu.dialers { // order: independent entries
		if !configured[key] {
			d.cancel()
			delete(s.mu.dialers, key)
		}
	}
}

// run connects and reconnects until ctx ends.
func (d *dialer) run(ctx context.Context) {
	defer d.cancel()
	configured := slices.Clone(d.remote.URLs)
	if !d.remote.NoRandomize {
		rand.Shuffle(len(configured), func(i, j int) { configured[i], configured[j] = configured[j], configured[i] })
	}
	lastError, attempts := "", 0
	for i := 0; ; i++ {
		urls, began := d.withDiscovered(configured), time.Now()
		u := urls[i%len(urls)]
		err := d.connect(ctx, u)
		if ctx.Err() != nil {
			return
		}
		if err != nil && err.Error() != lastError {
			lastError = err.Error()
			d.svc.log().Error("Error trying to connect as leafnode to remote server; retrying", "address", u.Host, "error", err)
		}
		reconnect := d.svc.options().Reconnect
		if err == nil && time.Since(began) > reconnect {
			lastError, attempts = "", 0
		}
		// Try the next address almost immediately. The jitter keeps leaf nodes from all reconnecting at the same time.
		delay := rand.N(min(reconnect, time.Second) / 4)
		attempts++
		if attempts >= len(urls) {
			attempts, delay = 0, reconnect+delay
		}
		d.mu.Lock()
		delay, d.mu.backoff = max(delay, d.mu.backoff), 0
		d.mu.Unlock()
		if !loop.Sleep(ctx, delay) {
			return
		}
	}
}

// withDiscovered returns the configured URLs followed by the discovered ones.
func (d *dialer) withDiscovered(configured []*url.URL) []*url.URL {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := slices.Clone(configured)
	for _, host := range d.mu.discovered {
		if !slices.ContainsFunc(all, func(u *url.URL) bool { return u.Host == host }) {
			all = append(all, &url.URL{Scheme: configured[0].Scheme, User: configured[0].User, Host: host})
		}
	}
	return all
}

// backOff delays the next attempt by at least delay.
func (d *dialer) backOff(delay time.Duration) {
	d.mu.Lock()
	d.mu.backoff = max(d.mu.backoff, delay)
	d.mu.Unlock()
}

// connect opens a connection and runs it until it closes. It returns an error only if it was never established.
func (d *dialer) connect(ctx context.Context, u *url.URL) error {
	nc, err := d.dial(ctx, u.Host)
	if err != nil {
		return err
	}
	c := d.svc.newConn(nc, d)
	if !d.svc.add(c) {
		nc.Close()
		return nil
	}
	defer context.AfterFunc(ctx, func() {
		c.close("Server Shutdown")
		nc.SetReadDeadline(time.Now().Add(lingerTime))
	})()
	if err := c.dialHandshake(u); err != nil {
		c.cleanup(err)
		return err
	}
	c.cleanup(c.readLoop())
	return nil
}

func (d *dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	timeout, given := cmp.Or(d.remote.DialTimeout, dialTimeoutDefault), d.svc.options().Dial
	if given == nil {
		return dialname.Dial(ctx, address, timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return given(ctx, address)
}

// updateInfo learns the remote cluster's current leaf URLs from an INFO that arrives on an established connection.
func (d *dialer) updateInfo(data []byte) {
	var info wire.LeafInfoJSON
	if json.Unmarshal(data, &info) == nil {
		d.discover(info.LeafURLs)
	}
}

// discover records the addresses of the remote's cluster.
func (d *dialer) discover(addresses []string) {
	if d.remote.KeepURLs || len(addresses) == 0 {
		return
	}
	d.mu.Lock()
	d.mu.discovered = addresses
	d.mu.Unlock()
}
