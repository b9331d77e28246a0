// Package history crosses every way to start a new history of a bucket with everything that follows a bucket, using
// real processes. With -short it runs one way; "make chaos SUITE=history" runs all.
package history
