package cli

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

// serveWithoutResponders is a server that greets with info and has no responder for any request.
func serveWithoutResponders(l net.Listener, info string) {
	conn, err := l.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	fmt.Fprintf(conn, "INFO {\"headers\":true,\"max_payload\":1024,%s}\r\n", info)
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch words := append(strings.Fields(lines.Text()), ""); words[0] {
		case "PING":
			fmt.Fprint(conn, "PONG\r\n")
		case "PUB":
			fmt.Fprintf(conn, "HMSG %s 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n", words[2])
		}
	}
}

func TestClusterThatHasNotFormed(t *testing.T) {
	for info, waiting := range map[string]bool{`"jetstream":true,"cluster":"c"`: true, `"cluster":"c"`: false, `"jetstream":true`: false} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go serveWithoutResponders(l, info)
		s, err := (&Options{Settings: Settings{URL: l.Addr().String()}, NoContext: true, Timeout: time.Minute}).Connect(t.Context(), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		_, err = s.JS.AccountInfo(t.Context())
		if err = s.Explain(err); err == nil || strings.Contains(err.Error(), "waiting for servers") != waiting {
			t.Errorf("%s: %v", info, err)
		}
	}
}
