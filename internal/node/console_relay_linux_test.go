package node

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/prometheus/procfs"
)

func TestRelayIsFoundBySockets(t *testing.T) {
	at := netip.MustParseAddrPort
	peer, monitoring := at("127.0.0.1:50000"), at("127.0.0.1:8222")
	const user, established = 1000, 1
	own := []tcpSocket{{peer, monitoring, established, user, 1}, {at("0.0.0.0:9000"), at("0.0.0.0:0"), tcpListen, user, 2}}
	inbound := tcpSocket{at("10.0.0.1:9000"), at("10.0.0.9:40000"), established, user, 3}
	both := []string{socketFile(1), socketFile(3)}
	for _, c := range []struct {
		name  string
		other tcpSocket
		files []string
		want  bool
	}{
		{"proxy", inbound, both, true},
		{"proxy whose files are not readable", inbound, nil, true},
		{"another process of the user is a server", inbound, both[:1], false},
		{"another user runs a server", tcpSocket{inbound.local, inbound.remote, established, 0, 3}, nil, false},
		{"browser with a connection to another host", tcpSocket{at("10.0.0.1:41000"), at("10.0.0.9:443"), established, user, 3}, both, false},
		{"proxy for this host", tcpSocket{at("127.0.0.1:9000"), at("127.0.0.1:40000"), established, user, 3}, both, false},
	} {
		if got := relays(append(slices.Clone(own), c.other), peer, monitoring, func(uint64) []string { return c.files }); got != c.want {
			t.Errorf("%s: %t", c.name, got)
		}
	}
}

func TestOwnerOfSocketIsFound(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range socketTable(fs) {
		if s.local.String() == l.Addr().String() && s.state == tcpListen && filesOfOwner(fs, s.inode) != nil {
			return
		}
	}
	t.Fatal("the listener's process was not found")
}
