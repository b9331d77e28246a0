//go:build unix

package backup

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// The store applies the first write only after the backup has been reported as complete.
func TestLateWriteDoesNotUndoABackup(t *testing.T) {
	for name, fail := range map[string]func(http.ResponseWriter){
		"no response":     func(http.ResponseWriter) { panic(http.ErrAbortHandler) },
		"gateway timeout": func(w http.ResponseWriter) { w.WriteHeader(http.StatusGatewayTimeout) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			must(r.bucket("B", 1).PutString(r.ctx, "a", "1"))
			var late atomic.Pointer[func()]
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				path, body := filepath.Join(r.dir, strings.TrimPrefix(req.URL.Path, "/bucket/")), must(io.ReadAll(req.Body))
				write := func() {
					r.ok(os.MkdirAll(filepath.Dir(path), 0o700))
					r.ok(os.WriteFile(path, body, 0o600))
				}
				switch {
				case req.Method != http.MethodPut: // A one-time backup needs no other permission.
					w.WriteHeader(http.StatusForbidden)
				case late.CompareAndSwap(nil, &write):
					fail(w)
				default:
					write()
				}
			}))
			defer server.Close()
			s3 := &Store{Target: must(OpenTarget("s3://bucket", TargetOptions{Endpoint: server.URL, Unsigned: true}))}
			created := must(s3.Create(r.ctx, r.session, Options{Notify: quiet}))
			(*late.Load())()

			r.expect(time.Time{}, r.dump("B"))
			must(r.store.Prune(r.ctx, time.Now().Add(2*activeFor), 0, false))
			if left := must(r.store.List(r.ctx)); len(left) != 1 || left[0].ID != created.ID {
				t.Errorf("after a prune: %+v, want only %s", left, created.ID)
			}
		})
	}
}
