// Package peers tracks the other servers: their addresses, whether they are connected and responsive, what they
// announced in the handshake, and which format they all support. Package peer carries the frames, and package
// membership decides which servers may connect.
package peers
