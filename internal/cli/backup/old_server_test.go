package backup

import (
	"net"
	"regexp"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// disguise makes a server's replies look like those of an old release. Its replacement must keep their length.
type disguise struct {
	net.Conn
	pattern     *regexp.Regexp
	replacement string
}

func (d disguise) Dial(network, address string) (_ net.Conn, err error) {
	d.Conn, err = net.Dial(network, address)
	return d, err
}

func (d disguise) Read(b []byte) (int, error) {
	n, err := d.Conn.Read(b)
	return copy(b, d.pattern.ReplaceAll(b[:n], []byte(d.replacement))), err
}

func TestOldServerIsRefused(t *testing.T) {
	for name, d := range map[string]disguise{
		"by its format":  {pattern: regexp.MustCompile(`"format":\d\d`), replacement: `"format":16`},
		"by its streams": {pattern: regexp.MustCompile(`"cleat_applied"`), replacement: `"cleat_ignored"`},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			b := must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataRetain: "1h"}}))
			must(b.PutString(r.ctx, "k", "first"))
			must(b.PutString(r.ctx, "k", "second"))
			r.create()

			nc := must(nats.Connect(r.session.Conn.ConnectedUrl(), nats.SetCustomDialer(d)))
			t.Cleanup(nc.Close)
			r.session = &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: must(jetstream.New(nc)), Timeout: r.session.Timeout}

			r.fails(r.restore(RestoreOptions{As: "C"}), "a restore needs cleat 0.11 or later")
			if _, err := r.js.KeyValue(r.ctx, "C"); err == nil {
				t.Error("the refused restore has left a bucket")
			}
			past := kvclient.Past{Client: kvclient.Client{Session: r.session}, Bucket: "B", At: kvclient.MomentBefore(2)}
			_, err := past.PlanRollback(r.ctx, ">")
			r.fails(err, "a rollback needs cleat 0.11 or later")
		})
	}
}
