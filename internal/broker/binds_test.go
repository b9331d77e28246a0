package broker

import (
	"slices"
	"testing"
)

func TestOnlyAnExactSubscriptionBinds(t *testing.T) {
	client := func(t *testing.T, a *Account, subj, queue string) func() {
		c, _ := connect(t, a, 1, nil)
		subscribe(t, c, subj, queue, "1")
		return c.Close
	}
	for _, way := range []string{"client", "route", "import", "import and route", "leaf"} {
		for _, queue := range []string{"", "group"} {
			t.Run(way+" "+queue, func(t *testing.T) {
				near, far := New(), New()
				l := joinTo(near, far)
				for _, b := range []*Broker{near, far} {
					share(t, b, map[string]Sharing{
						"A": {Exports: []Export{{Subject: "in.>"}}},
						"B": {Imports: []Import{{Account: "A", Subject: "in.>"}}},
					})
				}
				a := near.Account("A")
				listen := func(subj string) (stop func()) {
					if way == "leaf" {
						return a.SubscribeRemoteLeaf(subj, queue, l, "edge").Close
					}
					return client(t, map[string]*Account{
						"client": a, "route": far.Account("A"), "import": near.Account("B"), "import and route": far.Account("B"),
					}[way], subj, queue)
				}
				var changes []bool
				defer a.WatchDeliveries("in.x", queue, a.Binds, func(has bool) { changes = append(changes, has) }, nil)()
				listen(">")
				listen("in.*")
				if a.Binds("in.x", queue) || !a.Interest("in.x", queue) {
					t.Error("a wildcard must be interest, and must not bind")
				}
				stop := listen("in.x")
				if !a.Binds("in.x", queue) || a.Binds("in.x", "other") {
					t.Error("the exact subject must bind, and only for its own group")
				}
				stop()
				if !slices.Equal(changes, []bool{true, false}) {
					t.Errorf("the watch reported %v", changes)
				}
			})
		}
	}
}

func TestWildcardOfAStreamBindsNoWatcher(t *testing.T) {
	a := New().Account("A")
	bulk := a.Bulk()
	bulk.SubscribeTraced("*.*", false, func(*Msg) {})
	bulk.End()
	for subj, feeds := range map[string]bool{"_INBOX.x": false, "orders.x": true} {
		if a.Binds(subj, "") || a.BindsOrStores(subj, "") != feeds {
			t.Errorf("%s: Binds is %v, and BindsOrStores %v", subj, a.Binds(subj, ""), a.BindsOrStores(subj, ""))
		}
	}
}
