package broker

import "testing"

func TestImportSetsRequestInfo(t *testing.T) {
	b := New()
	service := func(from string) []Import { return []Import{{Service: true, Account: from, Subject: "svc.>"}} }
	exports := []Export{{Service: true, Subject: "svc.>"}}
	if err := b.Share(map[string]Sharing{
		"S": {Exports: exports}, "A": {Exports: exports, Imports: service("S")}, "FAR": {Imports: service("A")},
	}); err != nil {
		t.Fatal(err)
	}
	var got string
	record := func(m *Msg) { got = string(m.Header) }
	b.Account("S").SubscribeWide("svc.client", "", record)
	b.Account("S").Subscribe("svc.stream", "", record)
	const forged = "NATS/1.0\r\nnats-request-info : {\"acc\":\"EVIL\"}\r\nA: b\r\n\r\n"
	for _, c := range []struct{ from, subject, header, want string }{
		{"A", "svc.client", "", "NATS/1.0\r\nNats-Request-Info: {\"acc\":\"A\"}\r\n\r\n"},
		{"A", "svc.client", forged, "NATS/1.0\r\nNats-Request-Info: {\"acc\":\"A\"}\r\nA: b\r\n\r\n"},
		{"FAR", "svc.client", forged, "NATS/1.0\r\nNats-Request-Info: {\"acc\":\"FAR\",\"svc\":\"A\"}\r\nA: b\r\n\r\n"},
		{"A", "svc.stream", "", ""},
		{"A", "svc.stream", forged, "NATS/1.0\r\nA: b\r\n\r\n"},
	} {
		got = "not delivered"
		var out Batch
		NewStandIn(b.Account(c.from), Identity{}, Traits{}, false).Publish(&out, nil, []byte(c.subject), nil, []byte(c.header), nil)
		if got != c.want {
			t.Errorf("%s to %s with %q: got %q, want %q", c.from, c.subject, c.header, got, c.want)
		}
	}
}
