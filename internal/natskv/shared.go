package natskv

import (
	"runtime"
	"sync"
	"weak"

	"github.com/nats-io/nats.go"
)

var shared sync.Map // from sharedKey[T] to *T

type sharedKey[T any] struct{ conn weak.Pointer[nats.Conn] }

// Shared returns the one T of a connection, which starts as the zero value. An application may open any number of
// buckets on its connection, each with its own Conn, so state that concerns them all cannot be a field of Conn.
//
// The T is freed with the connection, provided that it does not refer to the connection while it is idle.
func Shared[T any](nc *nats.Conn) *T {
	key := sharedKey[T]{weak.Make(nc)}
	value, found := shared.Load(key)
	if !found {
		if value, found = shared.LoadOrStore(key, new(T)); !found {
			runtime.AddCleanup(nc, shared.Delete, any(key))
		}
	}
	return value.(*T)
}
