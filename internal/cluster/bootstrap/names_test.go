package bootstrap

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func ipv4(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}) }
func ipv6(i int) netip.Addr { return netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(i + 1)}) }

// Each function returns the records that server i has in the name that all servers share.
var sharedNames = map[string]func(i int, rng *rand.Rand) []record{
	"IPv4":                       func(i int, _ *rand.Rand) []record { return []record{{ipv4(i), i}} },
	"IPv6":                       func(i int, _ *rand.Rand) []record { return []record{{ipv6(i), i}} },
	"dual-stack":                 func(i int, _ *rand.Rand) []record { return []record{{ipv4(i), i}, {ipv6(i), i}} },
	"dual-stack, IPv4 listeners": func(i int, _ *rand.Rand) []record { return []record{{ipv4(i), i}, {ipv6(i), -1}} },
	"either family": func(i int, rng *rand.Rand) []record {
		return []record{{[]netip.Addr{ipv4(i), ipv6(i)}[rng.IntN(2)], i}}
	},
	"only some servers": func(i int, rng *rand.Rand) []record {
		if i > 0 && rng.IntN(2) == 0 {
			return nil
		}
		return []record{{ipv4(i), i}}
	},
}

// The servers start in a partitioned network, in which some cannot reach their own address.
func TestSharedNameFormsOneCluster(t *testing.T) {
	for name, records := range sharedNames { // order: each is judged alone
		t.Run(name, func(t *testing.T) {
			for n := 1; n <= 5; n++ {
				for seed := *first; seed < *first+*seeds; seed++ {
					rng := rand.New(rand.NewPCG(seed, 5))
					w := newWorld(seed, make([][]int, n))
					sides, noLoop := 1+rng.IntN(3), rng.IntN(2) == 0
					for i, s := range w.servers {
						w.name, w.side = append(w.name, records(i, rng)...), append(w.side, rng.IntN(sides))
						s.noLoop = noLoop
					}
					w.storm(rng.IntN(2000))
					w.settleFor(3 * loneSteps)
					w.side = nil
					for _, s := range w.servers {
						s.noLoop = false
					}
					if !w.settle() || len(w.clusters()) != 1 {
						w.fail(t, "%d servers, seed %d: no cluster of all, but %x", n, seed, w.clusters())
					}
				}
			}
		})
	}
}

func TestAddressesThatANameWaitsFor(t *testing.T) {
	const self, other, third = 1, 2, 3
	at := func(ip string, server uint64) Address {
		a := netip.MustParseAddr(ip)
		return Address{IP: a, Server: server, Local: a.IsLoopback()}
	}
	local := func(ip string) Address { return Address{IP: netip.MustParseAddr(ip), Local: true} }
	for _, c := range []struct {
		name            string
		addresses       []Address
		missing, silent string
	}{
		{"localhost, IPv4 listener", []Address{at("127.0.0.1", self), at("::1", 0)}, "", ""},
		{"localhost, IPv6 listener", []Address{at("127.0.0.1", 0), at("::1", self)}, "", ""},
		{"dual-stack, IPv4 listener", []Address{at("10.0.0.1", self), at("fd00::1", 0)}, "", ""},
		{"dual-stack, IPv6 listener", []Address{local("10.0.0.1"), at("fd00::1", self)}, "", ""},
		{"a host's name on loopback too", []Address{at("10.0.0.1", self), at("127.0.1.1", 0)}, "", ""},
		{"IPv4 of another host", []Address{at("10.0.0.2", 0), at("fd00::1", self)}, "", "10.0.0.2"},
		{"two servers on one host", []Address{at("127.0.0.11", self), at("127.0.0.12", 0)}, "", "127.0.0.12"},
		{"two IPv6 addresses", []Address{at("10.0.0.1", self), at("fd00::2", 0), at("fd00::3", 0)}, "", "fd00::2 fd00::3"},
		{"IPv6 that has answered", []Address{at("10.0.0.1", self), {IP: ipv6(1), Met: true}}, "", "fd00::2"},
		{"another server's two addresses", []Address{at("10.0.0.2", other), at("10.0.1.2", 0)}, "", "10.0.1.2"},
		{"several servers", []Address{at("10.0.0.2", other), at("10.0.0.3", third), at("10.0.0.4", 0)}, "10.0.0.4", ""},
		{"nobody", []Address{at("10.0.0.2", 0), at("fd00::2", 0)}, "10.0.0.2 fd00::2", ""},
	} {
		var r Routes
		r.Add(self, Route{Name: "kv:1", Addresses: c.addresses}, func(uint64) bool { return true })
		ips := func(all []string) string { return strings.ReplaceAll(strings.Join(all, " "), "kv:1 at ", "") }
		if ips(r.Missing) != c.missing || ips(r.Silent) != c.silent {
			t.Errorf("%s: missing %q, silent %q", c.name, r.Missing, r.Silent)
		}
	}
}

func TestUnresolvedNameMayHideServers(t *testing.T) {
	var r Routes
	r.Add(1, Route{Name: "kv:1", Addresses: []Address{{Server: 1}}, Unresolved: true}, nil)
	if !slices.Equal(r.Silent, []string{"kv:1 (its addresses are unknown)"}) {
		t.Errorf("silent: %q", r.Silent)
	}
}
