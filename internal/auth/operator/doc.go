// Package operator keeps the accounts of operator mode: the JWTs that an operator has signed, where they come from, and
// what they mean for the rest of the server.
//
// It owns the set of accounts, their files, the requests by which nsc pushes, looks up, lists and deletes them while
// servers run, and the exchange that brings servers which were away up to date. It promises that of two JWTs of one
// account the newer one wins, whichever way they came, that nothing counts which no trusted operator has signed, and
// that an account that was accepted is on disk. Who may connect as a user of an account is decided by package auth.
package operator
