package api

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Headers that tie a key to a lease.
const (
	// HeaderLease attaches the key of a write to the lease with this id.
	HeaderLease = "Cleat-Lease"
	// HeaderSession names the session that owns an ephemeral key. Only the server sets it.
	HeaderSession = "Cleat-Session"
	// HeaderLeaseEnd is on the delete marker of a key whose lease has ended: "expired" or "revoked". Only the server
	// sets it.
	HeaderLeaseEnd = "Cleat-Lease-End"
)

// Limits on leases and sessions. The number of keys per lease is limited because a single log entry deletes all of them
// when the lease ends.
const (
	LeaseTTLMax  = 365 * 24 * time.Hour
	LeasesMax    = 100_000 // in one bucket
	LeaseKeysMax = 50_000
)

// Errors about leases. nats-server does not use these codes.
var (
	ErrLeaseNotFound = define(20001, 404, "lease not found: it has expired, was revoked, or belongs to another bucket")
	ErrLeaseInvalid  = define(20002, 400, "invalid lease request: {reason}")
	ErrLeaseLimit    = define(20003, 400, "lease limit reached: {limit}")

	ErrLeaseUseDenied    = define(20005, 403, "permissions violation: the user may write none of the lease's keys")
	ErrLeaseRevokeDenied = define(20006, 403, "permissions violation: a revocation needs permission to write every key of the lease")
)

// LeaseGrantRequest is the body of CLEAT.LEASE.GRANT.
type LeaseGrantRequest struct {
	TTL time.Duration `json:"ttl"`
}

// LeaseRevokeRequest is the optional body of CLEAT.LEASE.REVOKE.
type LeaseRevokeRequest struct {
	Message string `json:"message,omitempty"` // see HeaderMessage
}

// LeaseListRequest is the optional body of CLEAT.LEASE.LIST.
type LeaseListRequest struct {
	After  string `json:"after,omitempty"`  // the last id of the previous page
	Owners bool   `json:"owners,omitempty"` // asks for LeaseInfo.Owner; needs permission to read all keys
}

// LeaseInfo describes a lease or a session.
type LeaseInfo struct {
	ID        string        `json:"id"`
	TTL       time.Duration `json:"ttl"`
	Remaining time.Duration `json:"remaining"`
	Keys      int           `json:"keys"`
	Session   bool          `json:"session,omitempty"`
	Owner     *Writer       `json:"owner,omitempty"`   // of a session, while its client is connected
	Resumed   bool          `json:"resumed,omitempty"` // Owner is a later connection than the one that began the session
}

// LeaseResponse answers a grant and a renewal.
type LeaseResponse struct {
	Header
	LeaseInfo
}

// LeaseRevokeResponse answers a revocation.
type LeaseRevokeResponse struct {
	Header
	Deleted uint64 `json:"deleted"` // number of keys deleted
}

// LeaseListResponse is one page of leases, in the order of their ids.
type LeaseListResponse struct {
	Header
	Leases []LeaseInfo `json:"leases"`
	More   bool        `json:"more,omitempty"`
}

// ValidLeaseTTL reports whether a lease or a session can have the TTL.
func ValidLeaseTTL(ttl time.Duration) bool {
	return ttl >= time.Second && ttl <= LeaseTTLMax && ttl%time.Second == 0
}

// LeaseID returns the id of a lease. The id contains the TTL, so that a restore from a backup can rebuild the lease
// from the HeaderLease of any of its keys.
func LeaseID(random uint64, ttl time.Duration) string {
	return string(appendLeaseID(nil, random, ttl))
}

// appendLeaseID appends an id such as 00c0ffee00c0ffee-10s. It avoids fmt for speed: ParseLeaseID calls it to validate
// the id of every lease renewal.
func appendLeaseID(b []byte, random uint64, ttl time.Duration) []byte {
	var raw [8]byte
	binary.BigEndian.PutUint64(raw[:], random)
	b = append(hex.AppendEncode(b, raw[:]), '-')
	return append(strconv.AppendInt(b, int64(ttl/time.Second), 10), 's')
}

// ParseLeaseID returns the TTL that is encoded in a lease id (see LeaseID). ok is false if the id is invalid.
func ParseLeaseID(id string) (ttl time.Duration, ok bool) {
	digits, seconds, _ := strings.Cut(id, "-")
	random, _ := strconv.ParseUint(digits, 16, 64) // A malformed part fails the comparison below.
	n, _ := strconv.ParseUint(strings.TrimSuffix(seconds, "s"), 10, 32)
	ttl = time.Duration(n) * time.Second
	var canonical [32]byte
	return ttl, ValidLeaseTTL(ttl) && id == string(appendLeaseID(canonical[:0], random, ttl))
}

const sessionPrefix = "session-"

// SessionID returns the id of a connection's session. name and conn are the Name and Conn of its broker.Presence.
func SessionID(name, conn uint64) string {
	return fmt.Sprintf("%s%016x-%016x", sessionPrefix, name, conn)
}

// ParseSessionID is the inverse of SessionID.
func ParseSessionID(id string) (name, conn uint64, ok bool) {
	first, second, _ := strings.Cut(strings.TrimPrefix(id, sessionPrefix), "-")
	name, _ = strconv.ParseUint(first, 16, 64) // A malformed part fails the comparison below.
	conn, _ = strconv.ParseUint(second, 16, 64)
	return name, conn, id == SessionID(name, conn)
}
