package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

const (
	lockWay   = "lock"
	smallLock = "A lock's value has at most 4 KiB, which is below this table's limit. The state machine's tests cover a lower max_msg_size."
)

// Locks exceed a limit only together, so they would fill a server that other cells share.
func init() {
	for _, g := range admissionGuards {
		if g.server != "" {
			admissionCell(lockWay, g.name, func(t *testing.T) {
				g.probe(newGuardSite(t, g).cell(t, slices.IndexFunc(waysIn, func(w *wayIn) bool { return w.name == lockWay })))
			})
		}
	}
}

// sendByLock stores the size as the values of enough locks, of which key is the last.
func sendByLock(c *guardCell, key string, size int) {
	request := map[string]any{"id": "a", "ttl": time.Hour, "value": strings.Repeat("v", min(size, api.LockValueBytesMax))}
	for i := range size / api.LockValueBytesMax {
		c.call(fmt.Sprint("CLEAT.LOCK.ACQUIRE.t.filler.", i), request)
	}
	c.call("CLEAT.LOCK.ACQUIRE.t."+key, request)
}
