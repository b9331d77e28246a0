package compat

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// languages has a client language for each spelling.
var languages = [...]string{asStored: "go", asUTF8: "C", asEscapes: "java"}

// languageDialer makes nats.go report another language.
type languageDialer struct {
	language  string
	websocket string // if set, the address to dial instead
}

func (d languageDialer) Dial(network, address string) (net.Conn, error) {
	if d.websocket == "" {
		c, err := net.DialTimeout(network, address, wait)
		return languageConn{c, d.language}, err
	}
	c, _, err := websocket.Dial(context.Background(), "ws://"+d.websocket, nil)
	if err != nil {
		return nil, err
	}
	return languageConn{websocket.NetConn(context.Background(), c, websocket.MessageBinary), d.language}, nil
}

type languageConn struct {
	net.Conn
	language string
}

func (c languageConn) Write(p []byte) (int, error) {
	_, err := c.Conn.Write(bytes.Replace(p, []byte(`"lang":"go"`), fmt.Appendf(nil, `"lang":%q`, c.language), 1))
	return len(p), err
}

// textBucket is the bucket "text", or a copy of it, as one client reaches it.
type textBucket struct {
	nc       *nats.Conn
	prefix   string // of the API
	stream   string // default KV_text
	spelling spelling
	tight    bool // the audit headers of the largest value may not fit through a leaf connection
}

// createText creates the audited bucket "text" with one replica, which republishes to "again.>".
func createText(t *testing.T, s *process.Server, options ...nats.Option) jetstream.JetStream {
	js, err := jetstream.New(s.Connect(t, append(options, nats.Name(realName[asStored]))...))
	must(t, err)
	eventually(t, "the bucket is created", func() bool {
		_, err := js.CreateKeyValue(attemptContext(t), jetstream.KeyValueConfig{Bucket: "text",
			Metadata: map[string]string{"cleat.audit": "true"}, RePublish: &jetstream.RePublish{Source: "$KV.text.>", Destination: "again.>"}})
		return err == nil
	})
	return js
}

func (b textBucket) check(t *testing.T, how string, e realEntry, h nats.Header, data []byte) {
	t.Helper()
	equal(t, how+" shows a removal of "+e.key, h.Get("KV-Operation") != "", e.length < 0)
	equal(t, how+": length of "+e.key, cmp.Or(h.Get("Nats-Msg-Size"), fmt.Sprint(len(data))), fmt.Sprint(max(e.length, 0)))
	if _, has := h["Cleat-Message"]; has && e.message[b.spelling] == "" {
		t.Errorf("%s of %s has a blank message", how, e.key)
	}
	if !b.tight || e.key != "largest" {
		e.checkAudit(t, how, b.spelling, h.Get("Cleat-Writer"), h.Get("Cleat-Message"))
	}
}

// read checks the entries by each kind of read.
func (b textBucket) read(t *testing.T, entries []realEntry) {
	stream, prefix := cmp.Or(b.stream, "KV_text"), cmp.Or(b.prefix, "$JS.API")
	js, err := b.nc.JetStream(nats.APIPrefix(prefix), nats.MaxWait(wait))
	must(t, err)
	eventually(t, "the last key can be read", func() bool {
		_, err := js.GetLastMsg(stream, "$KV.text.end", nats.Context(attemptContext(t)))
		return err == nil
	})
	small := entries[:len(entries)-1] // A get of the largest value crosses only some leaf connections.
	for _, e := range small {
		for how, options := range map[string][]nats.JSOpt{"get": nil, "direct get": {nats.DirectGet()}} {
			m, err := js.GetLastMsg(stream, "$KV.text."+e.key, options...)
			must(t, err)
			b.check(t, how, e, m.Header, m.Data)
		}
	}
	receive := func(how string, entries []realEntry, start func(inbox string) error) {
		sub, err := b.nc.SubscribeSync(b.nc.NewInbox())
		must(t, err)
		must(t, start(sub.Subject))
		for _, e := range entries {
			m, err := sub.NextMsg(wait)
			if err != nil {
				t.Fatalf("%s of %s: %v", how, e.key, err)
			}
			b.check(t, how, e, m.Header, m.Data)
		}
		must(t, sub.Unsubscribe())
	}
	batch := func(entries []realEntry) string { return fmt.Sprintf(`"batch":%d`, len(entries)) }
	gettable := entries
	if b.tight {
		gettable = small
	}
	receive("batch get", gettable, func(inbox string) error {
		return b.nc.PublishRequest(prefix+".DIRECT.GET."+stream, inbox, []byte(`{"seq":1,`+batch(gettable)+"}"))
	})
	for _, how := range []string{"watch", "listing"} {
		receive(how, entries, func(inbox string) error {
			_, err := js.AddConsumer(stream, &nats.ConsumerConfig{DeliverSubject: inbox, HeadersOnly: how == "listing"})
			return err
		})
	}
	receive("pull", entries, func(inbox string) error {
		c, err := js.AddConsumer(stream, &nats.ConsumerConfig{AckPolicy: nats.AckExplicitPolicy})
		must(t, err)
		return b.nc.PublishRequest(prefix+".CONSUMER.MSG.NEXT."+stream+"."+c.Name, inbox, []byte("{"+batch(entries)+"}"))
	})
}

// Two of the hub's servers have no replica, so they relay the reads.
func TestClusterText(t *testing.T) {
	t.Parallel()
	hub, edge := matrixClusters(t)
	entries := writeRealData(t, createText(t, hub[0], nats.UserInfo("app", "pw")), "text", 1<<20)
	for i, server := range append(hub, edge[0], edge[1]) {
		for _, via := range [][3]string{{"app", "$JS.hub.API", "_INBOX"}, {"importer", "app.api", "_IMPORTED"}} {
			for s, language := range languages {
				t.Run(fmt.Sprint(i, " ", via[0], " ", language), func(t *testing.T) {
					nc := server.Connect(t, nats.UserInfo(via[0], "pw"), nats.CustomInboxPrefix(via[2]),
						nats.SetCustomDialer(languageDialer{language: language}))
					textBucket{nc: nc, prefix: via[1], spelling: spelling(s)}.read(t, entries)
				})
			}
		}
	}
}

func TestAuditTextOverWebSocket(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	server := process.New(t, fmt.Sprintf("websocket { listen: %q, no_tls: true }", at))
	entries := writeRealData(t, createText(t, server), "text", 1<<20)
	for s, language := range languages {
		nc := server.Connect(t, nats.SetCustomDialer(languageDialer{language, at}))
		textBucket{nc: nc, spelling: spelling(s)}.read(t, entries)
	}
}

// leafText is a leaf connection between the server that has the bucket and the one that has the readers.
type leafText struct {
	reader    []string // nil for the server under test
	spellings [3]spelling
}

func TestLeafText(t *testing.T) {
	t.Parallel()
	own := [3]spelling{asStored, asUTF8, asEscapes}
	cases := map[string]leafText{
		"cleat":       {spellings: own},
		"nats-server": {reader: []string{reference(t)}, spellings: [3]spelling{asEscapes, asEscapes, asEscapes}},
	}
	for name, c := range cases {
		t.Run(name+" from the hub", func(t *testing.T) { c.test(t, true) })
		t.Run(name+" from the leaf", func(t *testing.T) { c.test(t, false) })
	}
}

func leafBlocks(t *testing.T) (hub, leaf string) {
	at := leafPort(t)
	return fmt.Sprintf("listen: %q", at), fmt.Sprintf(`remotes: [{url: "nats-leaf://%s"}]`, at)
}

func (c leafText) test(t *testing.T, originIsHub bool) {
	var origin, reader *process.Server
	if hub, leaf := leafBlocks(t); originIsHub {
		origin, reader = leafServer(t, "origin", nil, hub), leafServer(t, "reader", c.reader, leaf)
	} else {
		reader, origin = leafServer(t, "reader", c.reader, hub), leafServer(t, "origin", nil, leaf)
	}
	writer := createText(t, origin)
	entries := writeRealData(t, writer, "text", 1<<20)
	copyText(t, reader)
	for s, language := range languages {
		nc := reader.Connect(t, nats.SetCustomDialer(languageDialer{language: language}))
		b := textBucket{nc: nc, prefix: "$JS.origin.API", spelling: c.spellings[s], tight: c.reader != nil}
		b.read(t, entries)
		for _, stream := range []string{"mirror", "source"} {
			b.prefix, b.stream = "", stream
			b.read(t, entries)
		}

		again, err := nc.SubscribeSync("again.>")
		must(t, err)
		spread(t, nc, []*process.Server{origin})
		e := realEntry{key: "republished", message: realMessages[0]}
		_, err = writer.PublishMsg(testContext(t), &nats.Msg{Subject: "$KV.text." + e.key,
			Header: nats.Header{"Cleat-Message": {e.message[asStored]}, "Note": {"größe"}}})
		must(t, err)
		m, err := again.NextMsg(wait)
		must(t, err)
		b.check(t, "republish", e, m.Header, m.Data)
		equal(t, "the user's header", m.Header.Get("Note"), "größe")
	}
	equal(t, "a message was oversized", strings.Contains(strings.ToLower(origin.Log()+reader.Log()), "maximum payload"), false)
}

// copyText creates the streams "mirror" and "source", which copy the bucket "text" of the domain "origin".
func copyText(t *testing.T, s *process.Server) {
	js := jetStream(t, s)
	eventually(t, "the origin can be reached", func() bool {
		_, err := js.Conn().RequestWithContext(attemptContext(t), "$JS.origin.API.INFO", nil)
		return err == nil
	})
	from := &jetstream.StreamSource{Name: "KV_text", External: &jetstream.ExternalStream{APIPrefix: "$JS.origin.API"}}
	for _, cfg := range []jetstream.StreamConfig{{Name: "mirror", Mirror: from}, {Name: "source", Sources: []*jetstream.StreamSource{from}}} {
		cfg.AllowDirect = true
		_, err := js.CreateStream(testContext(t), cfg)
		must(t, err)
	}
}

func TestLeafCopiesKeepTextThroughNATSServer(t *testing.T) {
	t.Parallel()
	hub, leaf := leafBlocks(t)
	leafServer(t, "hub", []string{reference(t)}, hub)
	origin, reader := leafServer(t, "origin", nil, leaf), leafServer(t, "reader", nil, leaf)
	entries := writeRealData(t, createText(t, origin), "text", 900_000)
	copyText(t, reader)
	for _, stream := range []string{"mirror", "source"} {
		textBucket{nc: reader.Connect(t), stream: stream}.read(t, entries)
	}
}
