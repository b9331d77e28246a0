package cleatkv

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// Client is a connection that belongs to this package, so its buckets may move it to another server. It has the methods
// of nats.go's JetStream API, such as KeyValue for gets and puts, and Conn.
type Client struct{ jetstream.JetStream }

// Connect connects to one of the servers in urls, which are separated by commas. The connection has [Failover], and its
// buckets have [SwitchServers], so it keeps its locks through the failure of a server. Options add a login or TLS:
//
//	client, err := cleatkv.Connect(ctx, os.Getenv("NATS_URL"), nats.UserInfo(user, password), nats.RootCAs("ca.pem"))
//
// Connect tries each server once, and ctx applies only to that. It fails with [ErrUnavailable] if none answers, and with
// [ErrDenied] if the login is refused.
func Connect(ctx context.Context, urls string, options ...nats.Option) (*Client, error) {
	nc, err := connect(ctx, urls, options)
	if err != nil {
		return nil, failed("connect", err)
	}
	js, err := jetstream.New(nc)
	if err != nil {
		nc.Close()
		return nil, failed("connect", err)
	}
	return &Client{js}, nil
}

// connect gives nats.Connect a context.
func connect(ctx context.Context, urls string, options []nats.Option) (*nats.Conn, error) {
	type result struct {
		nc  *nats.Conn
		err error
	}
	results := make(chan result)
	go func() {
		nc, err := nats.Connect(urls, slices.Concat([]nats.Option{failoverSettings}, options, []nats.Option{dial.Install})...)
		select {
		case results <- result{nc, err}:
		case <-ctx.Done():
			nc.Close() // It accepts nil.
		}
	}()
	select {
	case r := <-results:
		return r.nc, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Open looks up an existing bucket.
func (c *Client) Open(ctx context.Context, bucket string) (*Bucket, error) {
	return Open(ctx, c.JetStream, bucket, SwitchServers())
}

// Close sends what has been published, and closes the connection. Release locks and registrations first, or they last
// until their TTL has passed.
func (c *Client) Close() { c.Conn().Close() }

// Failover is a connection option that notices a hung server within three seconds, which a lock with the default TTL
// survives, and never stops reconnecting. By default, nats.go needs six minutes to notice, and gives up after about
// two. It tries the servers twice a second; after five seconds, the pauses grow by a random time of up to eight seconds.
// Later options override its settings.
//
// A server is not taken for hung while a large message is in transit, and a silent address delays a reconnect by only a
// fraction of a second. Both need Failover's dialer, which wraps one that an earlier option has set, and may call it
// concurrently. A later [nats.SetCustomDialer] gives up both. A later [nats.ConnectHandler] postpones them until [Open].
// With [nats.CustomReconnectDelay], the servers are tried one at a time once all of them have failed.
func Failover() nats.Option {
	return func(o *nats.Options) error {
		err := failoverSettings(o)
		dial.Prepare(o)
		return err
	}
}

func failoverSettings(o *nats.Options) error {
	o.PingInterval, o.MaxPingsOut = time.Second, 2
	o.AllowReconnect, o.MaxReconnect, o.ReconnectWait = true, -1, time.Second/2
	o.IgnoreAuthErrorAbort = true // A server may refuse a valid login for a while, as during a password change.
	// A write to a hung server blocks once the socket's buffer is full, and blocks the pings with it.
	o.FlusherTimeout, o.ReconnectOnFlusherError = 5*time.Second, true
	dial.BackOff(o)
	return nil
}
