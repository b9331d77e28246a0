package rawio

import (
	"net"
	"testing"
	"time"
)

func TestClosedSeesPastUnreadInput(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if _, err := client.Write([]byte("PING\r\n")); err != nil || Closed(server) {
		t.Errorf("an open connection counts as closed (write: %v)", err)
	}
	client.Close()
	for deadline := time.Now().Add(10 * time.Second); !Closed(server); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the close was not noticed")
		}
	}
}
