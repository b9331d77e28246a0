package grant

import (
	"reflect"
	"testing"
)

func TestTags(t *testing.T) {
	got, err := FromTags([]string{"team:a", "kv:other", "cleat.kv:allow:read+write:shop-*:cart.>+orders.*", "cleat.kv:deny:admin:%53hop"})
	want := List{{Bucket: "shop-*", Keys: []string{"cart.>", "orders.*"}, Allow: Read | Write}, {Bucket: "Shop", Deny: Admin}}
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
