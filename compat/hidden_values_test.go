package compat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
)

// shopBucket is a bucket with history, a retention window and republishing.
var shopBucket = map[string]any{
	"name": "KV_shop", "subjects": []string{"$KV.shop.>"}, "max_msgs_per_subject": 5, "allow_direct": true,
	"metadata": map[string]string{"cleat.retain": "1h"}, "republish": map[string]string{"src": "$KV.shop.>", "dest": "out.>"},
}

// withSecret creates shopBucket, and stores the key "secret" at revision 1.
func withSecret(t *testing.T, nc *nats.Conn) {
	t.Helper()
	eventually(t, "the bucket is created", func() bool { return succeeds(nc, "$JS.API.STREAM.CREATE.KV_shop", shopBucket) })
	_, err := nc.Request("$KV.shop.secret", []byte("hidden"), wait)
	must(t, err)
}

func TestSecurityAdvisoriesOmitValues(t *testing.T) {
	t.Parallel()
	nc := leafServer(t, "hub", nil, "").Connect(t)
	withSecret(t, nc)
	audit, err := nc.SubscribeSync("$JS.EVENT.ADVISORY.API")
	must(t, err)
	const encoded = "aGlkZGVu" // "hidden" in base64
	for request, body := range map[string]string{
		"STREAM.MSG.GET.KV_shop": `{"seq":1}`, "CLEAT.RANGE.KV_shop.$KV.shop.>": `{"values":true}`, "CLEAT.AT.KV_shop.$KV.shop.>": "",
	} {
		reply, err := nc.Request("$JS.API."+request, []byte(body), wait)
		must(t, err)
		if !strings.Contains(string(reply.Data), encoded) {
			t.Fatalf("%s: the reply has no value: %s", request, reply.Data)
		}
		for found := false; !found; { // The advisory of an earlier call may come first.
			event, err := audit.NextMsg(wait)
			must(t, err)
			found = strings.Contains(string(event.Data), strings.TrimSuffix(request, ">"))
			if strings.Contains(string(event.Data), encoded) {
				t.Errorf("%s: the advisory has the value: %s", request, event.Data)
			}
		}
	}
}

func TestSecurityWriterCannotForgeKeyOrRevision(t *testing.T) {
	t.Parallel()
	nc := leafServer(t, "hub", nil, "").Connect(t)
	withSecret(t, nc)
	republished, err := nc.SubscribeSync("out.cart")
	must(t, err)
	forged := nats.Header{"Nats-Subject": {"$KV.shop.secret"}, "Nats-Sequence": {"99"}, "nats-sequence": {"99"}, "Own": {"kept"}}
	_, err = nc.RequestMsg(&nats.Msg{Subject: "$KV.shop.cart", Header: forged, Data: []byte("v")}, wait)
	must(t, err)
	got, err := nc.Request("$JS.API.DIRECT.GET.KV_shop", []byte(`{"seq":2}`), wait)
	must(t, err)
	copied, err := republished.NextMsg(wait)
	must(t, err)
	for _, h := range []nats.Header{got.Header, copied.Header} {
		if got := fmt.Sprint(h["Nats-Subject"], h["Nats-Sequence"], h["nats-sequence"], h["Own"]); got != "[$KV.shop.cart] [2] [] [kept]" {
			t.Errorf("the headers are %v", h)
		}
	}
}

// A leaf node checks a reply subject as a name in its own domain. The hub must not act on it as one of its own.
func TestSecurityLeafReplyCannotReachHubBuckets(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at)).Connect(t)
	edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s"}]`, at)).Connect(t)
	withSecret(t, hub)
	const get = "$JS.hub.API.DIRECT.GET.KV_shop.$KV.shop.secret"
	eventually(t, "the bucket is reachable", func() bool {
		m, err := edge.Request(get, nil, wait)
		return err == nil && string(m.Data) == "hidden"
	})
	_, err := hub.Subscribe("service", func(m *nats.Msg) { _ = m.Respond(nil) })
	must(t, err)
	eventually(t, "the service is reachable", func() bool {
		_, err := edge.Request("service", nil, wait)
		return err == nil
	})
	must(t, edge.PublishRequest("service", "$KV.shop.secret", nil))
	_, err = edge.Request("service", nil, wait)
	must(t, err)
	must(t, edge.PublishRequest(get, "$KV.shop.copy", nil))
	must(t, edge.PublishRequest("$JS.hub.API.$KV.shop.own", "$KV.shop.secret", nil))
	// Each round trip follows the replies above, and so does any write that they caused.
	for i := range 3 {
		ack, err := edge.Request("$JS.hub.API.$KV.shop.own", nil, wait)
		must(t, err)
		if want := fmt.Sprintf(`"seq":%d`, 3+i); !strings.Contains(string(ack.Data), want) {
			t.Fatalf("a reply was stored: %s, want %s", ack.Data, want)
		}
	}
}
