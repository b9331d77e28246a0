package dial

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
)

// outage is the state of a connection's search for a server. A pass gives each URL one turn, and ends with a pause.
type outage struct {
	current string    // the host that nats.go dialed last
	tried   []string  // the hosts that have had their turn in this pass, oldest first
	hurried []string  // the hosts that have had a short turn in this outage
	failed  []*choice // results of a lost race that nats.go has yet to count and report
	chosen  *choice   // the result of the next Dial
	passes  int       // that have ended

	// yielded is set after the first pass if the user has a CustomReconnectDelay. nats.go then chooses the servers itself,
	// because only then does it call that handler, which may use the connection, without the connection's lock.
	yielded bool
}

// choice is the result of dialing a host.
type choice struct {
	host   string
	socket *socket
	err    error
}

// chooseServer is a nats.ReconnectToServerHandler. It races all URLs, and keeps the winner's socket for the Dial that
// follows. nats.go thus knows which URL it is connected to, and takes the name for TLS and the credentials from it.
func (d *dialer) chooseServer(pool []nats.Server, _ nats.ServerInfo) (*nats.Server, time.Duration) {
	if len(pool) < 2 {
		return nil, 0 // Dial races the addresses, and nats.go knows whether to pause.
	}
	d.mu.Lock()
	o := d.mu.outage
	d.mu.Unlock()
	server, pause := d.advance(&o, pool)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.outage = o
	if c := o.chosen; c != nil && c.socket != nil { // nats.go does not dial if it is closed meanwhile.
		time.AfterFunc(d.timeout(), func() { d.discard(c) })
	}
	return server, pause
}

// advance returns the next server for nats.go to dial, and the pause before that.
func (d *dialer) advance(o *outage, pool []nats.Server) (*nats.Server, time.Duration) {
	index := func(host string) int {
		return slices.IndexFunc(pool, func(s nats.Server) bool { return s.URL.Host == host })
	}
	current := index(o.current)
	if current >= 0 && pool[current].Reconnects == 0 { // nats.go resets the count when it has logged in.
		*o = outage{tried: []string{o.current}}
	}
	o.chosen = nil
	if o.yielded {
		return nil, 0
	}
	o.failed = slices.DeleteFunc(o.failed, func(c *choice) bool { return index(c.host) < 0 })
	o.tried = slices.DeleteFunc(o.tried, func(host string) bool { return index(host) < 0 })
	if len(o.failed) == 0 {
		var fresh []string
		for _, s := range rotate(pool, current+1) {
			if !slices.Contains(o.tried, s.URL.Host) {
				fresh = append(fresh, s.URL.Host)
			}
		}
		if len(fresh) > 0 {
			d.raceHosts(o, fresh, d.options.TLSHandshakeFirst || pool[0].URL.Scheme == "ws" || pool[0].URL.Scheme == "wss")
		}
		if o.chosen == nil && hasUsersDelay(d.options) {
			o.yielded = true
			return nil, 0
		}
		if len(fresh) == 0 { // Nothing may wait here, under the connection's lock. The last host at least was not silent.
			o.tried = o.tried[len(o.tried)-1:]
			return &pool[index(o.tried[0])], d.pause(o)
		}
	}
	if o.chosen != nil {
		return &pool[index(o.chosen.host)], 0
	}
	o.chosen, o.failed = o.failed[0], o.failed[1:]
	if len(o.failed) > 0 {
		return &pool[index(o.chosen.host)], 0
	}
	o.tried = nil
	return &pool[index(o.chosen.host)], d.pause(o)
}

// raceHosts sets o.chosen or o.failed.
//
// A host wins with its server's first bytes. If the client speaks first, only nats.go can elicit those, so a host wins by
// accepting the connection. It then gets little time to answer, but the full timeout in its later turns.
func (d *dialer) raceHosts(o *outage, fresh []string, clientFirst bool) {
	hosts := slices.Concat(fresh, o.tried)
	f := field{fresh: len(fresh), tried: len(o.tried), retry: true}
	hurried := slices.Concat(o.hurried, o.tried)
	winner, s, failures := race(context.Background(), f, func(ctx context.Context, i int) (*socket, error) {
		addresses := d.resolve(ctx, hosts[i])
		began := time.Now()
		s, err := d.open(ctx, addresses)
		if err != nil {
			return nil, err
		}
		if !clientFirst {
			return s, s.awaitAnswer(ctx)
		}
		if !slices.Contains(hurried, hosts[i]) {
			s.opening.patience, s.opening.hurried = min(SilentDelay+2*time.Since(began), d.timeout()), true
		}
		return s, nil
	})
	if winner < 0 {
		for i, err := range failures {
			o.failed = append(o.failed, &choice{host: fresh[i], err: err})
		}
		return
	}
	host := hosts[winner]
	o.chosen = &choice{host: host, socket: s}
	o.tried = append(slices.DeleteFunc(o.tried, func(tried string) bool { return tried == host }), host)
	if !slices.Contains(o.hurried, host) {
		o.hurried = append(o.hurried, host)
	}
}

// pause ends a pass, and returns the time until the next.
func (d *dialer) pause(o *outage) time.Duration {
	o.passes++
	if backOff := d.options.CustomReconnectDelayCB; backOff != nil { // With the user's own, the outage has yielded.
		return backOff(o.passes)
	}
	return usualPause(d.options)
}

// takeChoice records that nats.go dials a host, and returns the result if chooseServer already has it.
func (d *dialer) takeChoice(host string) *choice {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := d.mu.chosen
	d.mu.current = host
	if i := slices.IndexFunc(d.mu.failed, func(c *choice) bool { return c.host == host }); i >= 0 && d.mu.yielded {
		c = d.mu.failed[i]
		d.mu.failed = slices.Delete(d.mu.failed, i, i+1)
	}
	if c == nil || c.host != host {
		return nil
	}
	d.mu.chosen = nil
	return c
}

// discard closes the socket of a choice that nats.go has not taken.
func (d *dialer) discard(c *choice) {
	d.mu.Lock()
	untaken := d.mu.chosen == c
	if untaken {
		d.mu.chosen = nil
	}
	d.mu.Unlock()
	if untaken {
		c.socket.Conn.Close()
	}
}
