package httpapi

import (
	"container/list"
	"crypto/subtle"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// Logging in and opening the bucket cost three times as much as a get. So an HTTP connection keeps both after a request for
// one key, and its next such request uses them if it has the same credentials. The server still checks every message, and
// decides whether a kept login stands for a new one.

// LoginBytes is about the most memory that a kept login takes, with the server's side of it. Half is usual.
const LoginBytes = 128 << 10

const (
	keptBucketsMax = 8
	keptWriteMax   = 32 << 10 // nats.go keeps a buffer as large as its largest write
)

// Parker is the server's side of a Conn, which can be kept between requests.
type Parker interface {
	// Park and Resume are those of server.InProcess.
	Park() bool
	Resume() bool
	// BucketVersion returns a comparable value that changes when the bucket is edited, deleted or recreated, or nil if
	// the server does not know the bucket.
	BucketVersion(bucket string) any
}

// login is a client connection to the server. It belongs to one request, or to keptLogins.
type login struct {
	api         natskv.API
	parker      Parker // nil if it cannot be kept
	credentials string
	call        atomic.Pointer[call] // the latest one, which receives permission violations
	buckets     map[string]*openBucket
	sent        uint64 // the bytes of the earlier requests

	conn *preauth.Ticket // identifies the HTTP connection
}

// openBucket is a bucket with the routes that its requests have found.
type openBucket struct {
	*natskv.Bucket
	version  any
	counters *natskv.Counters
	touches  *natskv.Touches
}

// keptLogins has at most one login for each HTTP connection.
type keptLogins struct {
	mu     sync.Mutex
	byConn map[*preauth.Ticket]*list.Element
	order  list.List // of *login, the least recently used first
}

// take removes and returns the login of an HTTP connection, or nil.
func (k *keptLogins) take(conn *preauth.Ticket) *login {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.remove(k.byConn[conn])
}

// put adds a login, and returns the one that has made room for it, or nil.
func (k *keptLogins) put(l *login, limit int) (displaced *login) {
	k.mu.Lock()
	defer k.mu.Unlock()
	displaced = k.remove(k.byConn[l.conn])
	if displaced == nil && k.order.Len() >= limit {
		displaced = k.remove(k.order.Front())
	}
	if k.byConn == nil {
		k.byConn = make(map[*preauth.Ticket]*list.Element)
	}
	k.byConn[l.conn] = k.order.PushBack(l)
	return displaced
}

func (k *keptLogins) remove(e *list.Element) *login {
	if e == nil {
		return nil
	}
	l := k.order.Remove(e).(*login)
	delete(k.byConn, l.conn)
	return l
}

// close accepts nil.
func (l *login) close() {
	if l != nil {
		l.api.Conn().Close()
	}
}

// logIn gives the call the kept login of its HTTP connection, or a new one.
func (c *call) logIn() (err error) {
	conn, credentials := preauth.RequestTicket(c.r), c.r.Header.Get("Authorization")+"\n"+c.r.Header.Get(inboxHeader)
	if c.keeps {
		c.login = c.h.kept.take(conn)
	}
	if l := c.login; l != nil {
		// A proxy sends other users' requests over the same connection, so they must not learn anything from the timing.
		same := subtle.ConstantTimeCompare([]byte(l.credentials), []byte(credentials)) == 1
		if same && l.api.Conn().IsConnected() && l.parker.Resume() {
			l.call.Store(c)
			c.js = l.api
			return nil
		}
		l.close()
	}
	l := &login{credentials: credentials, conn: conn, buckets: map[string]*openBucket{}}
	l.call.Store(c)
	js, err := c.h.connect(c.r, func(err error) {
		if c := l.call.Load(); c != nil {
			(*c.deny.Load())(err)
		}
	})
	if err != nil {
		return err
	}
	l.api = natskv.APIOf(js)
	c.login, c.js = l, l.api
	kept, served := &c.h.kept, c.counted()
	if c.keeps && served != nil && preauth.AfterClose(c.r, func() { kept.take(conn).close() }) {
		l.parker = served.Parker
	}
	return nil
}

// logOut keeps or closes the call's login. A login is kept only if nothing of this request can still arrive on it, such as
// a late reply or a permission violation.
func (c *call) logOut(result error) {
	l := c.login
	l.call.Store(nil)
	settled := result == nil || statusOf(result) == http.StatusNotFound || statusOf(result) == http.StatusPreconditionFailed
	clean := settled && c.ctx.Err() == nil && l.api.Conn().LastError() == nil
	before := l.sent
	l.sent = l.api.Conn().Stats().OutBytes
	small := l.sent-before <= keptWriteMax
	worthKeeping := clean && small
	if worthKeeping && l.parker != nil && l.parker.Park() {
		l = c.h.kept.put(l, c.h.KeptMax)
	}
	l.close()
}

// onBucket opens the bucket and runs an action. If a kept bucket may be why that was refused, it opens the bucket again and
// repeats the action, because this server can learn of an edit later than the client that has made it.
func (c *call) onBucket(name string, action func() error) error {
	l := c.login
	var version any
	if l.parker != nil {
		version = l.parker.BucketVersion(name)
	}
	// These are accepted without an effect if the bucket has changed, so no refusal would show it.
	needsCurrent := c.query.Has("message") || c.r.Header.Get(header.TTL) != ""
	if b := l.buckets[name]; b != nil && b.version == version && !needsCurrent {
		c.use(b)
		err := action()
		if !mayBeOutdated(err, func() bool { return l.parker.BucketVersion(name) != version }) {
			return err
		}
	}
	delete(l.buckets, name)
	opened, err := natskv.Open(c.ctx, l.api, name)
	if err != nil {
		return err
	}
	b := &openBucket{opened, version, natskv.NewCounters(opened), natskv.NewTouches(opened)}
	if version != nil && opened.Info.Config.Mirror == nil { // A promotion moves a mirror's keys, and a get would miss them.
		if len(l.buckets) == keptBucketsMax {
			clear(l.buckets)
		}
		l.buckets[name] = b
	}
	c.use(b)
	return action()
}

func (c *call) use(b *openBucket) { c.bucket, c.counters, c.touches = b.Bucket, b.counters, b.touches }

// mayBeOutdated reports whether a request had no effect, and might have had another result with the bucket's current settings.
func mayBeOutdated(err error, changed func() bool) bool {
	if err == nil {
		return false
	}
	switch status := statusOf(err); {
	case status == http.StatusGatewayTimeout:
		return false
	case status == http.StatusBadRequest, natskv.NoResponders(err):
		return true
	}
	return changed()
}
