package kvclient

import (
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Entry is one revision of a key, together with who wrote it and why.
type Entry struct {
	Writer  *api.Writer // nil if none was recorded
	Message string
	TTL     string // the Nats-TTL header
	Erased  bool   // a purge has erased the value from the retention window
	Leased  bool   // the value belongs to a lease, a session or a lock

	Transaction api.RevisionRange // see api.BatchRange

	bucket string
	entry  natskv.Entry
	delta  uint64
	expiry bool // the server wrote this marker
}

// Bucket implements jetstream.KeyValueEntry.
func (e *Entry) Bucket() string { return e.bucket }

// Key implements jetstream.KeyValueEntry.
func (e *Entry) Key() string { return e.entry.Key }

// Value implements jetstream.KeyValueEntry.
func (e *Entry) Value() []byte { return e.entry.Value }

// Revision implements jetstream.KeyValueEntry.
func (e *Entry) Revision() uint64 { return e.entry.Revision }

// Created implements jetstream.KeyValueEntry.
func (e *Entry) Created() time.Time { return e.entry.Created }

// Delta implements jetstream.KeyValueEntry.
func (e *Entry) Delta() uint64 { return e.delta }

// Operation implements jetstream.KeyValueEntry.
func (e *Entry) Operation() jetstream.KeyValueOp {
	switch e.entry.Operation {
	case kv.Delete:
		return jetstream.KeyValueDelete
	case kv.Purge:
		return jetstream.KeyValuePurge
	}
	return jetstream.KeyValuePut
}

func newEntry(bucket string, e *natskv.Entry) *Entry {
	leased := e.Operation == kv.Put && slices.ContainsFunc(api.LeaseHeaders, func(name string) bool { return e.Header.Get(name) != "" })
	txn := api.BatchRange(e.Revision, e.Header.Get(header.BatchID), e.Header.Get(header.BatchSequence), e.Header.Get(header.BatchCommit))
	return &Entry{Writer: api.ParseWriter(e.Header.Get(api.HeaderWriter)), Message: e.Header.Get(api.HeaderMessage),
		TTL: e.Header.Get(jetstream.MsgTTLHeader), Leased: leased, Transaction: txn, bucket: bucket, entry: *e,
		expiry: e.Header.Get(header.MarkerReason) != ""}
}

// SavedEntry returns the entry of a message in a backup.
func SavedEntry(bucket, key string, revision uint64, created time.Time, block, value []byte, erased bool) *Entry {
	op := kv.OperationOf(block)
	return pastEntry(bucket, &api.PastEntry{Key: key, Revision: revision, Created: created, Deleted: op != kv.Put, Purge: op == kv.Purge,
		Value: value, Erased: erased, Writer: api.ParseWriter(string(header.Get(block, api.HeaderWriter))),
		Message: strings.TrimSpace(string(header.Get(block, api.HeaderMessage))), Transaction: api.BatchRangeOf(revision, block)})
}

func pastEntry(bucket string, e *api.PastEntry) *Entry {
	op := kv.Put
	if e.Purge {
		op = kv.Purge
	} else if e.Deleted {
		op = kv.Delete
	}
	return &Entry{Writer: e.Writer, Message: e.Message, TTL: e.WrittenTTL, Erased: e.Erased, Leased: e.Leased, Transaction: e.Transaction,
		bucket: bucket, expiry: e.Expiry,
		entry: natskv.Entry{Key: e.Key, Value: e.Value, Revision: e.Revision, Created: e.Created, Operation: op}}
}
