package httpapi_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/httpapi"
)

// A member of a cluster advertises its peers, which the client library would try after a refused login.
func TestRefusedLoginInCluster(t *testing.T) {
	h := &httpapi.Handler{AuthDemanded: func() bool { return true }, Timeout: time.Minute}
	h.Dial = func(*http.Request) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = io.WriteString(server, `INFO {"proto":1,"auth_required":true,"connect_urls":["127.0.0.1:1","127.0.0.1:2"]}`+"\r\n")
			_, _ = bufio.NewReader(server).ReadString('\n')
			_, _ = io.WriteString(server, "-ERR 'Authorization Violation'\r\n")
		}()
		return client, nil
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/kv/B/a", nil))
	if w.Code != http.StatusUnauthorized {
		t.Errorf("got %d %s, want 401", w.Code, w.Body)
	}
}
