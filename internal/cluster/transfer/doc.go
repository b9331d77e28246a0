// Package transfer streams large states from one server to another, such as the snapshot of a group.
//
// It uses no disk. The sender buffers a few megabytes in memory and blocks the state's producer beyond that, and the
// receiver passes the bytes to their consumer as they arrive. Each chunk has a checksum, and so does the whole state.
// After a broken connection, the receiver reports how much it has, and the sender resumes from there. Both sides learn
// the outcome of every transfer.
//
// All transfers of a server share one rate limit in each direction.
//
// Package cluster decides what a state is, whether it is wanted, and what becomes of it.
package transfer
