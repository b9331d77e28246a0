//go:build unix

package main_test

import (
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// The cluster commands need no more permissions than in version 0.3, and report a missing one as such.
func TestClusterCommandsWithRestrictedUsers(t *testing.T) {
	t.Parallel()
	s := process.New(t, `accounts { APP { jetstream: enabled, users: [
  {user: app, password: pw}
  {user: least, password: pw, permissions: {publish: ["$SYS.REQ.SERVER.PING.VARZ", "$SYS.REQ.SERVER.PING.CONNZ", "$JS.API.STREAM.LIST"]}}
  {user: subjects, password: pw, permissions: {publish: ["orders.>"]}}
  {user: grants, password: pw, kv: [{bucket: shop, keys: "cart.>", allow: [read, write]}]}
]}}
no_auth_user: app`)
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	as := func(user string) tool { return tool{t, exe, "nats://" + user + ":pw@" + s.Addr} }
	as("app").expect(0, nil, "kv", "add", "shop")
	as("least").expect(0, []string{"OK: 1 server, 1 stream"}, "cluster", "check")
	as("least").expect(0, []string{"No problems"}, "cluster", "status")
	as("least").expect(0, []string{"bucket shop"}, "cluster", "peers")
	for _, user := range []string{"subjects", "grants"} {
		as(user).expect(2, []string{"UNKNOWN: this user lacks a permission", "PING.VARZ"}, "cluster", "check")
		as(user).expect(6, []string{"PING.VARZ"}, "cluster", "status")
	}
}
