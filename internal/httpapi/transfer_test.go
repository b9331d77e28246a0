package httpapi

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// slowPeer is an HTTP client on a link with the given bytes per second.
type slowPeer struct {
	http.ResponseWriter
	rate     int
	deadline time.Time
	body     io.Reader
}

func (p *slowPeer) SetWriteDeadline(t time.Time) error { p.deadline = t; return nil }
func (p *slowPeer) SetReadDeadline(t time.Time) error  { p.deadline = t; return nil }

func (p *slowPeer) Write(data []byte) (int, error) {
	time.Sleep(time.Duration(len(data)) * time.Second / time.Duration(p.rate))
	if time.Now().After(p.deadline) {
		return 0, os.ErrDeadlineExceeded
	}
	return len(data), nil
}

func (p *slowPeer) Read(data []byte) (int, error) {
	n, err := p.body.Read(data[:min(len(data), 1400)])
	if _, late := p.Write(data[:n]); late != nil {
		return 0, late
	}
	return n, err
}

func TestBodiesMoveWhileTheyMakeProgress(t *testing.T) {
	value := make([]byte, 1<<20)
	for rate, finishes := range map[int]bool{8000: true, 100: false} {
		synctest.Test(t, func(t *testing.T) {
			peer := &slowPeer{rate: rate, body: bytes.NewReader(value)}
			if n, err := (pieceWriter{peer}).Write(value); (err == nil && n == len(value)) != finishes {
				t.Errorf("a response at %d bytes/s ended after %d bytes: %v", rate, n, err)
			}
			peer.deadline = time.Now().Add(pieceTimeout)
			if body, err := io.ReadAll(&pieceReader{body: peer, w: peer}); (err == nil && len(body) == len(value)) != finishes {
				t.Errorf("a request at %d bytes/s ended after %d bytes: %v", rate, len(body), err)
			}
		})
	}
}
