package server

import (
	"bufio"
	"net"
	"testing"
)

// A reload can change what a login requires, such as the pinned certificates, without replacing the users.
func TestParkedConnectionDoesNotResumeAfterAReload(t *testing.T) {
	s := start(t, Options{})
	near, far := net.Pipe()
	defer near.Close()
	c, err := s.ServeInProcess(far, nil, 1)
	if err != nil {
		t.Fatal(err)
	}
	p := &peer{t: t, nc: near, r: bufio.NewReader(near)}
	p.readInfo()
	p.send(quiet)
	p.until()
	if !c.Park() || !c.Resume() || !c.Park() {
		t.Fatal("the connection is not kept although nothing has changed")
	}
	if err := s.Reload(*s.options()); err != nil {
		t.Fatal(err)
	}
	if c.Resume() {
		t.Error("the login was resumed after a reload")
	}
}
