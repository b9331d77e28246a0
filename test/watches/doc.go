// Package watches tests listings and watches with real servers and clients: through interruptions, and on aged buckets.
package watches
