package broker

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"
)

// Presence describes a client connection. Stream leaders use it to decide whether the owner of an ephemeral key is
// still connected.
type Presence struct {
	// Name is a hash of the account, the user and the connection name, so it is the same after a reconnect. If the
	// connection has no name or a tool's default name, Name equals Conn.
	Name uint64
	Conn uint64 // random, and so unique in the cluster

	Age   time.Duration // since it was opened
	Ended time.Duration // since it was closed; 0 while it is open
}

// Owner identifies the connection that holds a session, by Presence.Name and Presence.Conn.
type Owner struct{ Name, Conn uint64 }

// Append appends the owner's 16 bytes, little endian.
func (o Owner) Append(b []byte) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, o.Name), o.Conn)
}

// endedKept is how long Broker.Present still returns a closed connection that wrote ephemeral keys.
const endedKept = 3 * time.Second

// presence is a connection's entry in the server's connection directory. The directory's lock guards ended, owner and
// client; the other fields are constant.
type presence struct {
	name, conn    uint64
	opened, ended time.Time
	owner         bool       // it has written an ephemeral key
	in            *directory // nil for a stand-in
	client        *Client
}

// directory lists the connections of a server that have a name or have written an ephemeral key.
type directory struct {
	mu     sync.Mutex
	byName map[uint64]map[uint64]*presence // by name and conn
	ended  []*presence                     // oldest first
}

// sharedName reports whether a connection name is empty or a tool's default name. Such a name does not identify one
// client, so a second connection with it must not count as a reconnect.
func sharedName(name string) bool {
	return name == "" || name == "cleat CLI" || name == "cleat console" || name == "HTTP API" || strings.HasPrefix(name, "NATS CLI")
}

// arrive creates the client's presence, which identifies it as an owner of ephemeral keys. It runs when the client is
// bound to an account. Without authentication it runs twice: before CONNECT, and again when CONNECT supplies the
// client's name. If the first presence is already in the directory, the second call keeps it, because ephemeral keys
// may refer to it. The caller holds c.mu.
func (c *Client) arrive(a *Account, user, name string) {
	d := &a.broker.present
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := c.presence.Load(); p != nil && (p.owner || p.name != p.conn || !p.ended.IsZero() || sharedName(name)) {
		return
	}
	p := &presence{conn: rand.Uint64(), opened: time.Now(), in: d, client: c}
	p.name = p.conn
	if !sharedName(name) {
		sum := sha256.Sum256(fmt.Appendf(nil, "%q%q%q", a.Name(), user, name))
		p.name = binary.BigEndian.Uint64(sum[:])
		d.add(p)
	}
	c.presence.Store(p)
}

// depart records the end of the connection.
func (c *Client) depart() {
	p := c.presence.Load()
	if p == nil {
		return
	}
	d := p.in
	d.mu.Lock()
	defer d.mu.Unlock()
	if !p.ended.IsZero() {
		return
	}
	p.ended, p.client = time.Now(), nil
	if p.owner {
		d.ended = append(d.ended, p)
	} else {
		d.remove(p)
	}
	d.prune(p.ended)
}

// Session returns the two IDs that identify the client as an owner of ephemeral keys (Presence.Name and Presence.Conn).
// It also registers the client, so that Broker.Present finds it. For a nil client, the IDs match no connection.
func (c *Client) Session() (name, conn uint64) {
	var p *presence
	if c != nil {
		p = c.presence.Load()
	}
	if p == nil {
		conn = rand.Uint64()
		return conn, conn
	}
	if p.in == nil {
		return p.name, p.conn
	}
	p.in.mu.Lock()
	defer p.in.mu.Unlock()
	if !p.owner && p.ended.IsZero() {
		p.owner = true
		p.in.add(p)
	}
	return p.name, p.conn
}

// OwnsKeys reports whether the client has written an ephemeral key, which then lasts as long as its connection.
func (c *Client) OwnsKeys() bool {
	p := c.presence.Load()
	if p == nil || p.in == nil {
		return false
	}
	p.in.mu.Lock()
	defer p.in.mu.Unlock()
	return p.owner
}

// StandInFor returns a copy of a stand-in client (see NewStandIn) that represents the connection o of another server.
// Ephemeral keys that are written through the copy belong to that connection.
func (c *Client) StandInFor(o Owner) *Client {
	one := &Client{leaf: c.leaf, gone: true}
	one.state.Store(c.state.Load())
	one.presence.Store(&presence{name: o.Name, conn: o.Conn})
	return one
}

// ClientsOf returns the clients of the given owners that are currently connected to this server.
func (b *Broker) ClientsOf(owners []Owner) (clients []*Client) {
	d := &b.present
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, o := range owners {
		if p := d.byName[o.Name][o.Conn]; p != nil && p.ended.IsZero() {
			clients = append(clients, p.client)
		}
	}
	return clients
}

// Present returns this server's connections whose Presence.Name is in names.
func (b *Broker) Present(names []uint64) (found []Presence) {
	d := &b.present
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.prune(now)
	for _, name := range names {
		for _, p := range d.byName[name] {
			one := Presence{Name: name, Conn: p.conn, Age: now.Sub(p.opened)}
			if !p.ended.IsZero() {
				one.Ended = max(now.Sub(p.ended), 1)
			}
			found = append(found, one)
		}
	}
	return found
}

func (d *directory) add(p *presence) {
	if d.byName == nil {
		d.byName = make(map[uint64]map[uint64]*presence)
	}
	if d.byName[p.name] == nil {
		d.byName[p.name] = make(map[uint64]*presence)
	}
	d.byName[p.name][p.conn] = p
}

func (d *directory) remove(p *presence) {
	delete(d.byName[p.name], p.conn)
	if len(d.byName[p.name]) == 0 {
		delete(d.byName, p.name)
	}
}

func (d *directory) prune(now time.Time) {
	for len(d.ended) > 0 && now.Sub(d.ended[0].ended) > endedKept {
		d.remove(d.ended[0])
		d.ended[0], d.ended = nil, d.ended[1:]
	}
}
