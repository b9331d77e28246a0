package compat

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// Both ends of a leaf connection add their event to a trace, and a trace-only message is not delivered.
func TestLeafNodesTrace(t *testing.T) {
	t.Parallel()
	bothEnds(t, func(t *testing.T, hubCommand, edgeCommand []string) {
		at := leafPort(t)
		hub := leafServer(t, "hub", hubCommand, fmt.Sprintf("listen: %q", at))
		edge := leafServer(t, "edge", edgeCommand, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
		conns := map[string]*nats.Conn{"hub": hub.Connect(t, nats.Name("hub-client")), "edge": edge.Connect(t, nats.Name("edge-client"))}
		for from, to := range map[string]string{"hub": "edge", "edge": "hub"} {
			events, err := conns[from].SubscribeSync("events." + from)
			must(t, err)
			received, err := conns[to].SubscribeSync("to." + to)
			must(t, err)
			_, err = conns[to].Subscribe("ping."+to, func(m *nats.Msg) { _ = m.Respond(nil) })
			must(t, err)
			eventually(t, "interest in both directions", func() bool {
				_, err := conns[from].Request("ping."+to, nil, time.Second)
				return err == nil
			})
			for _, only := range []string{"true", "false"} {
				header := nats.Header{"Nats-Trace-Dest": {events.Subject}, "Nats-Trace-Only": {only}}
				must(t, conns[from].PublishMsg(&nats.Msg{Subject: received.Subject, Header: header, Data: []byte(only)}))
				var got []string
				for range 2 {
					m, err := events.NextMsg(wait)
					must(t, err)
					got = append(got, way(t, m))
				}
				slices.Sort(got)
				equal(t, "events", strings.Join(got, "\n"), fmt.Sprintf(
					"in acc=$G kind=0 name=%[1]s-client subj=to.%[2]s | eg hop=1 kind=4 name=%[2]s hops=1\n"+
						"in acc=$G kind=4 name=%[1]s subj=to.%[2]s | eg kind=0 name=%[2]s-client sub=to.%[2]s", from, to))
			}
			m, err := received.NextMsg(wait)
			must(t, err)
			equal(t, "trace-only header of the first delivery", string(m.Data), "false")
		}
	})
}

func TestLeafNodesConnectEvents(t *testing.T) {
	t.Parallel()
	const accounts = "accounts { SYS { users: [{user: sys, password: x}] }, A { users: [{user: a, password: x}] } }\nsystem_account: SYS"
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at), accounts)
	nc := hub.Connect(t, nats.UserInfo("sys", "x"))
	events, err := nc.SubscribeSync("$SYS.ACCOUNT.A.*")
	must(t, err)
	must(t, nc.Flush())
	edge := leafServer(t, "edge", nil, fmt.Sprintf("remotes: [{url: \"nats-leaf://a:x@%s\"}]", at))
	for _, kind := range []string{"CONNECT", "DISCONNECT"} {
		m, err := events.NextMsg(wait)
		must(t, err)
		var e server.DisconnectEventMsg
		must(t, json.Unmarshal(m.Data, &e))
		equal(t, "event", fmt.Sprint(m.Subject, " ", e.Client.Kind, " ", e.Client.Name, " ", e.Client.User), "$SYS.ACCOUNT.A."+kind+" Leafnode edge a")
		if kind == "CONNECT" {
			must(t, edge.Stop())
		}
	}
}
