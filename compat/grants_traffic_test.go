package compat

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// unrelatedGrant makes every client a user who may use all subjects, and has a grant on a bucket that no test uses.
const unrelatedGrant = `no_auth_user: app
	authorization { users: [{user: app, password: pw, permissions: {publish: ">", subscribe: ">"}, kv: [{bucket: unrelated, allow: read}]}] }
`

// fleetHub has the streams if the fleet is a leaf node.
var fleetHub *process.Server

// openGrantedFleet is openFleet with unrelatedGrant. Through a leaf, both the client and the connection have the grant.
func openGrantedFleet(dir, way string) (err error) {
	extra := unrelatedGrant
	switch way {
	case "cluster":
		fleet, err = process.OpenCluster(dir, 3, extra, nil)
		return err
	case "leaf":
		at, err := port.Address()
		if err != nil {
			return err
		}
		home, err := os.MkdirTemp(dir, "hub")
		if err != nil {
			return err
		}
		fleetHub, err = process.Open(home, extra+fmt.Sprintf("jetstream { store_dir: %q, domain: hub }\nleafnodes { listen: %q }", filepath.Join(home, "data"), at))
		if err != nil {
			return err
		}
		extra += fmt.Sprintf(`jetstream: false, default_js_domain: {"$G": hub}, leafnodes { remotes: [{url: "nats-leaf://app:pw@%s"}] }`, at)
	}
	s, err := process.Open(dir, extra)
	if err == nil {
		fleet = append(fleet, s)
	}
	return err
}

// A grant changes nothing about messages, streams, consumers and object stores.
func TestSecurityUnrelatedGrant(t *testing.T) {
	t.Parallel()
	var names []string
	for _, area := range []string{"core", "stream", "consumer", "object"} {
		text, err := os.ReadFile(area + "_test.go")
		must(t, err)
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)`).FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
	}
	ways := []string{"leaf", "direct", "cluster"}
	if testing.Short() {
		ways = ways[:1]
	}
	for _, way := range ways {
		t.Run(way, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout", "5m", "-test.run", "^("+strings.Join(names, "|")+")$")
			cmd.Env = append(os.Environ(), "CLEAT_COMPAT_GRANTED="+way)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		})
	}
}

// Replies cross a leaf connection to a user with grants, but another user's bare value or snapshot does not, even if the
// user knows the inbox.
func TestLeafNodesGrantsScreenByOrigin(t *testing.T) {
	t.Parallel()
	hubs := map[string][]string{"cleat": nil, "nats-server": {reference(t)}}
	for name, command := range hubs {
		t.Run(name, func(t *testing.T) {
			at := leafPort(t)
			admin := connectJS(t, leafServer(t, "hub", command, fmt.Sprintf("listen: %q", at)))
			app := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s"}]`, at), unrelatedGrant, "kv { exclusive_grants: true }").Connect(t)
			openShop(t, admin)
			nc, inbox := admin.Conn(), nats.NewInbox()
			_, err := nc.Subscribe("help", func(m *nats.Msg) { _ = m.Respond([]byte("here")) })
			must(t, err)
			overheard, err := app.SubscribeSync(inbox)
			must(t, err)
			eventually(t, "the service replies", func() bool { _, err := app.Request("help", nil, time.Second); return err == nil })
			must(t, app.PublishRequest("help", inbox, nil))
			_, err = overheard.NextMsg(wait)
			must(t, err)

			own, err := nc.SubscribeSync(inbox)
			must(t, err)
			for _, request := range [][2]string{
				{"DIRECT.GET.KV_shop", `{"seq":1}`}, {"DIRECT.GET.KV_shop", `{"seq":1,"no_hdr":true}`}, {"STREAM.MSG.GET.KV_shop", `{"seq":1}`},
				{"STREAM.SNAPSHOT.KV_shop", fmt.Sprintf(`{"deliver_subject":%q}`, inbox)},
			} {
				must(t, nc.PublishRequest("$JS.API."+request[0], inbox, []byte(request[1])))
			}
			for ended := false; !ended; {
				m, err := own.NextMsg(wait)
				must(t, err)
				ended = len(m.Data) == 0
			}
			end := &nats.Msg{Subject: inbox, Data: []byte("end")}
			if command != nil {
				end.Reply = "sender" // Without it, the message looks like a bare value.
			}
			must(t, nc.PublishMsg(end))
			for text := ""; text != "end"; {
				m, err := overheard.NextMsg(wait)
				must(t, err)
				if text = string(m.Data); text != "" && text != "end" {
					t.Errorf("overheard %q", text)
				}
			}
		})
	}
}
