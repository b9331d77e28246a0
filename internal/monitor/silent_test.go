package monitor

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

// Browsers, proxies and connection pools connect some time before their first request.
func TestSilentClientIsServed(t *testing.T) {
	t.Parallel()
	c, err := net.Dial("tcp", strings.TrimPrefix(start(t, &sample{}, ""), "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	time.Sleep(1500 * time.Millisecond)
	io.WriteString(c, "GET /varz HTTP/1.0\r\n\r\n")
	if got, err := io.ReadAll(c); err != nil || !strings.HasPrefix(string(got), "HTTP/1.0 200") {
		t.Errorf("read %.40q, then %v", got, err)
	}
}
