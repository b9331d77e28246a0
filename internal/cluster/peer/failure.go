package peer

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// Failure describes the latest failed attempt to connect to an address.
type Failure struct {
	Cause string
	// Answered is set if something at the address answered and the handshake then failed. That points to the
	// configuration or to a certificate, and not to a server that is down.
	Answered bool
	Since    time.Time // the first failed attempt since the last successful connection

	logged time.Time
}

// failureLogEvery is how often a persistent failure is logged again.
const failureLogEvery = time.Minute

// Failures returns the failures of the dialed addresses that have no connection.
func (t *Transport) Failures() map[string]Failure {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := make(map[string]Failure)
	for e, tg := range t.mu.targets { // order: a map again
		if !e.ip.IsValid() && tg.failure.Cause != "" {
			all[e.address] = tg.failure
		}
	}
	return all
}

// recordFailure stores a failed attempt, and reports whether it should be logged.
func (t *Transport) recordFailure(tg *target, cause string, answered bool) (due bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, now := &tg.failure, time.Now()
	if f.Cause == "" {
		f.Since = now
	}
	if due = answered != f.Answered || now.Sub(f.logged) > failureLogEvery; due {
		f.logged = now
	}
	f.Cause, f.Answered = cause, answered
	return due
}

// dialFailed records that an address could not be reached. A refused connection to an address that has never answered
// is not logged, because it is normal while a cluster starts. Neither is any failure at such an address of DialEach, because
// a server need not listen on all addresses of its name.
func (t *Transport) dialFailed(tg *target, err error) {
	expected := (errors.Is(err, syscall.ECONNREFUSED) || tg.ip.IsValid()) && tg.server.Load() == 0
	if t.ctx.Err() == nil && t.recordFailure(tg, causeOf(err), false) && !expected {
		t.opts.Logger.Warn("Cannot connect to peer", "address", tg.dialed(), "error", causeOf(err))
	}
}

// handshakeFailed records that a connection failed before both sides had accepted it.
func (t *Transport) handshakeFailed(tg *target, err error) {
	if t.ctx.Err() != nil {
		return
	}
	if interrupted(err) {
		// A peer that rejects a TLS 1.3 client certificate may reset the connection before its alert is read. Keep the
		// cause that another attempt has found.
		t.mu.Lock()
		known := tg.failure.Answered
		t.mu.Unlock()
		if !known {
			t.dialFailed(tg, fmt.Errorf("no handshake (the peer is frozen or cut off, or only one side uses TLS): %s", causeOf(err)))
		}
		return
	}
	if t.recordFailure(tg, causeOf(err), true) {
		t.opts.Logger.Warn("Handshake with peer failed", "address", tg.dialed(), "error", causeOf(err))
	}
}

// inboundFailed handles an accepted connection that sent no valid handshake. Only certificate errors are kept and
// logged as warnings, because port scans and TCP health checks cause the others.
func (t *Transport) inboundFailed(conn net.Conn, err error) {
	var cause string
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		cause = causeOf(err)
	} else if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		cause = "this server rejects the peer's certificate: " + bad.Err.Error()
	} else {
		t.opts.Logger.Debug("No handshake from peer", "address", conn.RemoteAddr().String(), "error", err)
		return
	}
	t.mu.Lock()
	f, now := &t.mu.inboundFailure, time.Now()
	due := now.Sub(f.logged) > failureLogEvery
	f.Cause, f.Since = cause, now
	if due {
		f.logged = now
	}
	t.mu.Unlock()
	if due {
		t.opts.Logger.Warn("TLS handshake of an incoming peer connection failed", "address", hostOf(conn.RemoteAddr()), "error", cause)
	}
}

// InboundFailure returns the certificate error of a recent incoming connection, or "". It cannot name the peer, because
// the TLS handshake failed before the peer identified itself.
func (t *Transport) InboundFailure() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := &t.mu.inboundFailure; time.Since(f.Since) < 5*redialMax {
		return f.Cause
	}
	return ""
}

// interrupted reports whether a connection ended or timed out without an answer.
func interrupted(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op != "remote error" && op.Op != "local error" ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, os.ErrDeadlineExceeded)
}

// causeOf returns an error's text without the socket addresses, whose local port changes with each attempt.
func causeOf(err error) string {
	switch op, ok := errors.AsType[*net.OpError](err); {
	case ok && op.Op == "remote error":
		return "the peer rejects this server's certificate or TLS settings: " + op.Err.Error()
	case ok:
		return op.Err.Error()
	}
	return err.Error()
}
