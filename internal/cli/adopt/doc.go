// Package adopt moves streams from one NATS server, or cluster, to another while clients use them: from nats-server to
// cleat, and back. It speaks the JetStream API to both sides and needs nothing else of them.
//
// What has been done so far stands in the streams themselves, so that a move can be gone on with after a break, from any
// machine. A stream is in one of these states:
//
//	new         it is on the old side only
//	following   the new side has a copy that takes no messages of clients, and is brought up to date again and again
//	fenced      the old side takes no messages any more; the new one does not do so yet
//	switched    the new side serves it; the old stream stays as it was, and can be brought up to date to take over again
//	returned    the old side serves it again; the copy on the new side takes no messages
//	finished    the new side serves it, and has forgotten where it came from
//
// A fence is a change of the stream's subjects: writers hear that nobody takes their messages, which is a definite no. The
// configuration that the stream had is kept in its metadata.
//
// Two streams are equal if they have the same last sequence, the same messages missing below it, and every message with
// the same subject, time, header and data. That is looked at, message by message, before the new side serves a stream: for
// most of them while clients still write to the old one, and for the rest behind the fence.
package adopt
