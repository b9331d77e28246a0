package grant

import (
	"reflect"
	"testing"
)

func TestTags(t *testing.T) {
	got, err := FromTags([]string{"team:a", "kv:other", "cleat.kv:allow:read+write:shop-*:cart.>+orders.*", "cleat.kv:deny:admin:%53hop"})
	want := List{{Bucket: "shop-*", Keys: []string{"cart.>", "orders.*"}, Allow: Read | Write}, {Bucket: "Shop", Deny: Admin, AnyCase: true}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err := FromTags([]string{"team:a"}); got != nil || err != nil {
		t.Errorf("other tags: got %+v, %v", got, err)
	}
	for _, bad := range []string{"", "allow:read", "permit:read:b", "allow:get:b", "allow::b", "allow:read:", "allow:read:b:", "deny:read:b:cart*", "allow:read:b:k:x", "allow:read:%zz"} {
		if _, err := FromTags([]string{tagPrefix + bad}); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestDenyWins(t *testing.T) {
	l := List{
		{Bucket: "shop", Keys: []string{"cart.secret"}, Deny: Read},
		{Bucket: "*", Allow: Read | Write},
		{Bucket: "vault*", Allow: Read, Deny: Read | Write},
	}
	read := l.Keys(Read, "shop")
	if !read.Has("$KV.shop.cart.1") || !read.Has("$KV.origin.cart.1") || read.Has("$KV.shop.cart.secret") || read.Covers("$KV.shop.cart.*") {
		t.Errorf("read: %+v", read)
	}
	if !l.Keys(Write, "shop").Covers(">") || !l.Keys(Admin, "shop").Empty() || l.Opens("vault-1") || l.Opens("*") {
		t.Error("a denial or an allowance reaches another action or bucket")
	}
}

func TestNearGrantsAreMalformed(t *testing.T) {
	for tag, malformed := range map[string]bool{
		"cleat.kv.allow:read:b": true, "cleat:kv:deny:read:b": true, "cleat-kv:allow:read:b": true, "cleatkv:deny:read:b": true,
		"CLEAT.KV:deny:read:b": true, " cleat.kv:deny:read:b": true, "cleat.kv": true, "cleat.kv=allow:read:b": true,
		"cleat:deny:read:b": true, "claet.kv:deny:read:b": true, "kv:allow:read:b": true, "cleat_kv:read:b": true,
		"cleat": false, "cleat.team:a": false, "cleat.kvstore": false, "cleat-kv-admin": false, "acme.kv:allow:read:b": false,
	} {
		if l, err := FromTags([]string{tag}); l != nil || (err != nil) != malformed {
			t.Errorf("%q: got %v, %v", tag, l, err)
		}
	}
}

func TestOnlyDenialsInTagsIgnoreCase(t *testing.T) {
	l, err := FromTags([]string{"cleat.kv:allow:read:*", "cleat.kv:allow:write:env:k", "cleat.kv:deny:read:secret*", "cleat.kv:deny:read:env:db.>"})
	if err != nil {
		t.Fatal(err)
	}
	x := NewIndex(l)
	if l.Opens("SECRETS") || x.Keys(Read, "Env").Has("$KV.Env.DB.password") || !x.Keys(Read, "Env").Has("$KV.Env.host") {
		t.Errorf("read: %+v", x.Keys(Read, "Env").Selection)
	}
	if !x.Keys(Write, "env").Has("$KV.env.k") || x.Keys(Write, "env").Has("$KV.env.K") || x.Keys(Write, "ENV").Has("$KV.ENV.k") {
		t.Error("an allowance ignores case")
	}
}
