// Package kv maps Key/Value terms to stream terms and back: bucket and stream, key and subject,
// operation and header, a bucket's settings and a stream configuration.
//
// The server stores streams: a bucket is what clients make of one. This package is the one place that knows the
// convention, for those who show streams as buckets, count what is done to keys, or have to let a delete through. It
// checks names by the rules that clients have; the server does not impose them.
package kv

import (
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

const (
	streamPrefix  = "KV_"
	subjectPrefix = "$KV."

	// AllBuckets matches the subjects of every bucket.
	AllBuckets = subjectPrefix + ">"
)

// StreamName is the stream that holds a bucket.
func StreamName(bucket string) string { return streamPrefix + bucket }

// BucketName is the bucket that a stream holds; ok is false if it holds none. Clients may still not accept that name, see
// ValidBucket.
func BucketName(stream string) (bucket string, ok bool) {
	bucket, ok = strings.CutPrefix(stream, streamPrefix)
	return bucket, ok && bucket != ""
}

// IsBucket reports whether a stream holds a bucket.
func IsBucket(stream string) bool {
	_, ok := BucketName(stream)
	return ok
}

// Label returns "bucket NAME" for the stream of a bucket, and "stream NAME" for any other.
func Label(stream string) string {
	if bucket, ok := BucketName(stream); ok {
		return "bucket " + bucket
	}
	return "stream " + stream
}

// Subject is where a key, or a pattern of keys, is stored.
func Subject(bucket, key string) string { return subjectPrefix + bucket + "." + key }

// Key is the key stored under a subject; ok is false if it belongs to no key of the bucket.
func Key(bucket, subj string) (key string, ok bool) {
	key, ok = strings.CutPrefix(subj, subjectPrefix+bucket+".")
	return key, ok && key != ""
}

// ValidBucket reports whether clients accept the name.
func ValidBucket(name string) bool {
	return onlyOf(name, letters+"_-")
}

// ValidKey reports whether clients accept the key.
func ValidKey(key string) bool {
	return onlyOf(key, letters+"-/_=.") && subject.ValidLiteral(key)
}

// ValidPattern reports whether pattern is a key or a filter of keys: tokens may be "*", and the last one ">".
func ValidPattern(pattern string) bool {
	return onlyOf(pattern, letters+"-/_=.*>") && subject.Valid(pattern) && !WildcardInToken(pattern)
}

// WildcardAdvice explains why a pattern with a wildcard inside a token is invalid.
const WildcardAdvice = "* and > stand for whole tokens between dots, as in shop.>; slashes do not separate tokens"

// WildcardInToken reports whether a token of a pattern mixes a wildcard with other characters, as in "shop/>". NATS
// compares such a token literally, so the pattern would silently match nothing.
func WildcardInToken(pattern string) bool {
	for token := range strings.SplitSeq(pattern, ".") {
		if len(token) > 1 && strings.ContainsAny(token, "*>") {
			return true
		}
	}
	return false
}

const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

func onlyOf(s, set string) bool {
	return s != "" && strings.IndexFunc(s, func(r rune) bool { return !strings.ContainsRune(set, r) }) < 0
}
