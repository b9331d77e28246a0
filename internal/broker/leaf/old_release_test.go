package leaf

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"
)

// oldRelease is what cleat 0.6 to 0.8 declare in their handshake.
const oldRelease = `"cleat_checks_keys":true,"cleat_checks_locks":true`

func TestOldLeafNodeIsRefused(t *testing.T) {
	nc, err := net.Dial("tcp", open(t, "hub", nil).Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	nc.SetDeadline(time.Now().Add(30 * time.Second))
	fmt.Fprintf(nc, "CONNECT {%s}\r\n", oldRelease)
	received, err := io.ReadAll(nc)
	if err != nil || !strings.Contains(string(received), "-ERR '"+errOldRelease) {
		t.Fatalf("the hub has sent %q: %v", received, err)
	}
}

// The dialing server is the hub if its remote has "hub: true".
func TestOldRemoteIsRefused(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	dialing := open(t, "dialing", func(o *Options) {
		o.Remotes = []Remote{{Hub: true, URLs: []*url.URL{{Scheme: "nats-leaf", Host: listener.Addr().String()}}}}
	})
	nc, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	nc.SetDeadline(time.Now().Add(30 * time.Second))
	fmt.Fprintf(nc, "INFO {\"server_id\":\"old\",\"client_id\":1,\"leafnode_urls\":[%q],%s}\r\n", listener.Addr(), oldRelease)
	received, err := io.ReadAll(nc)
	if err != nil || strings.Contains(string(received), "CONNECT") {
		t.Fatalf("the server has sent %q: %v", received, err)
	}
	eventually(t, "the log names the remedy", func() bool { return dialing.log.has(errOldRelease) })
}
