package guide

import (
	"context"
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

// Real clients use a generated user, on hosts that have only IP addresses.
func TestGeneratedUserAndNames(t *testing.T) {
	t.Parallel()
	r := newReader(t)
	r.installHosts()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	r.follow(block{language: "sh", text: `
cleat init prod --hosts n1.example.com,n2.example.com,n3.example.com --backup s3://backups/prod --names '*.kv.test' \
  --add-user shop --grant 'read+write:b:job+cart.>'
prod/apply.sh --new-cluster
`})
	r.follow(block{language: "sh", text: fails + `
cleat kv add b --context prod/contexts/app.json
fails 'may not\|denied\|permission' cleat kv put b other 1 --context prod/contexts/shop.json
fails 'may not\|denied\|permission' cleat kv del b --force --context prod/contexts/shop.json
`})
	password, err := os.ReadFile(filepath.Join(r.dir, "prod/passwords/shop"))
	must(err)
	nc, err := nats.Connect(r.onLoopback(r.shifted("n1.example.com:4222")), nats.UserInfo("shop", strings.TrimSpace(string(password))),
		nats.Secure(&tls.Config{ServerName: "balancer.kv.test"}), nats.RootCAs(filepath.Join(r.dir, "prod/ca.pem")), nats.Timeout(patience))
	must(err)
	defer nc.Close()
	js, err := jetstream.New(nc)
	must(err)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	b, err := cleatkv.Open(ctx, js, "b")
	must(err)
	view, err := b.View(ctx, "cart.>")
	must(err)
	defer view.Close()
	lock, err := b.Lock(ctx, "job")
	must(err)
	must(b.Update(ctx, func(tx *cleatkv.Tx) error {
		tx.Put("cart.a", []byte("1"))
		_, err := tx.Add("cart.count", 1)
		return err
	}, lock.Fence()))
	must(lock.Unlock())
	wait.True(t, "the view", func() bool { return view.Snapshot().Len() == 2 })

	r.follow(block{language: "js", rest: "connect.mjs", text: `
import { connect } from "@nats-io/transport-node";
const nc = await connect({ servers: "n2.example.com:4222", user: "shop", pass: process.argv[2], tls: { caFile: "prod/ca.pem" } });
await nc.close();
`})
	r.follow(block{language: "sh", text: `node connect.mjs $(cat prod/passwords/shop)`})
	r.follow(block{language: "sh", text: `cleat init prod --rotate-password shop && prod/apply.sh n1.example.com`})
	r.follow(block{language: "sh", text: `until cleat cluster check --context prod/contexts/app.json | grep 'users.* differ'; do sleep 0.2; done`})
}
