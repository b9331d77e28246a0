package clusterview

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cluster/placement"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// layoutPoll is the interval at which the layout is read while replicas move.
const layoutPoll = 250 * time.Millisecond

// layout asks where the replicas are.
func (c Client) layout(ctx context.Context) (placement.Layout, error) {
	var l api.Layout
	err := c.Request(ctx, api.LayoutSubject, nil, &l)
	if errors.Is(err, nats.ErrNoResponders) {
		err = errors.New("this server's version does not report placement; upgrade it, or connect to an upgraded server")
	}
	return placement.NewLayout(&l), err
}

// titleIn returns the stream's display name (see kv.Label), with its account if the view covers several accounts.
func (v *View) titleIn(s *api.LayoutStream) string {
	if v.System && s.Account != "$G" {
		return kv.Label(s.Name) + " of account " + s.Account
	}
	return kv.Label(s.Name)
}

// bucketOrNil returns the bucket name for a bucket's stream, and nil for any other stream.
func bucketOrNil(stream string) *string {
	if b := BucketOf(stream); b != "" {
		return &b
	}
	return nil
}

// Risk is a stream that the loss of one server or one zone would take down.
type Risk struct {
	Account  string   `json:"account"`
	Stream   string   `json:"stream"`
	Bucket   *string  `json:"bucket"` // null unless the stream is a bucket
	Replicas int      `json:"replicas"`
	Online   int      `json:"online"`
	Servers  []string `json:"servers"` // losing any one of these servers makes the stream unavailable
	Zones    []string `json:"zones"`   // likewise
	Text     string   `json:"text"`
}

// riskTimeout bounds the request for replica placement. It keeps a health check quick when that request gets no reply,
// because the meta group has no leader or the user lacks the permission.
const riskTimeout = time.Second

// Risks lists the streams that would become unavailable if a single server or zone failed. It returns nil for a
// standalone server, and if the replica placement cannot be read.
func (c Client) Risks(ctx context.Context, v *View) []Risk {
	if v.Name == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, riskTimeout)
	defer cancel()
	l, err := c.layout(ctx)
	if err != nil {
		return nil
	}
	all := []Risk{}
	for _, r := range l.Risks() {
		s := r.Stream
		state := cli.Plural(len(s.Servers), "replica")
		if r.Live < len(s.Servers) {
			state = fmt.Sprintf("degraded, %d of %d replicas online", r.Live, len(s.Servers))
		}
		var causes []string
		for _, name := range r.Servers {
			causes = append(causes, "server "+name)
		}
		for _, zone := range r.Zones {
			causes = append(causes, "zone "+zone)
		}
		all = append(all, Risk{
			Account: s.Account, Stream: s.Name, Bucket: bucketOrNil(s.Name), Replicas: len(s.Servers), Online: r.Live,
			Servers: append([]string{}, r.Servers...), Zones: append([]string{}, r.Zones...),
			Text: fmt.Sprintf("%s (%s) goes down with %s", v.titleIn(s), state, strings.Join(causes, " or ")),
		})
	}
	return all
}

// AwaitDrain waits until every replica of a removed server that can be rebuilt on another server has been rebuilt, or
// until limit has passed. It returns the replicas that remain. It calls progress whenever the number of replicas being
// rebuilt changes.
func (c Client) AwaitDrain(ctx context.Context, v *View, name string, limit time.Duration, progress func(left int)) (placement.Drain, error) {
	id, end, shown := v.removal(name).PeerID, time.Now().Add(limit), 0
	for failures := 0; ; {
		l, err := c.layout(ctx)
		d := l.Drain(id)
		switch {
		case err != nil:
			// Tolerate one failure, which may be due to an election. Before retrying, reconnect if the client is
			// connected to the removed server, because that server never answers.
			failures++
			if failures > 1 {
				return d, err
			}
			if c.Conn.ConnectedServerName() == name && len(c.Conn.Servers()) > 1 {
				c.Conn.Reconnect() // If it fails, so does the next request.
			}
		case d.Rebuilding == 0 || time.Now().After(end):
			return d, nil
		case d.Rebuilding != shown:
			shown, failures = d.Rebuilding, 0
			progress(shown)
		}
		if !loop.Sleep(ctx, layoutPoll) {
			return d, ctx.Err()
		}
	}
}
