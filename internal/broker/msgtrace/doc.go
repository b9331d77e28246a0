// Package msgtrace reports the path of a message to a publisher that requests this with a header.
//
// It parses the trace headers and builds the event in which one server reports its part of the path: where the message
// arrived, how its subject was mapped, and which subscribers and streams received it. Each event is sent exactly once,
// after routing has ended and every stream has reported its outcome. The broker routes the message and sends the event.
package msgtrace
