// Package msgtrace reports the path of a message to a publisher that asks for it with a header of that message.
//
// It owns what such headers mean and the event that a server makes of the part of the way that it sees: where the message
// came in, what it was renamed to, who was sent it. It promises that an event is sent once, when all who have to say
// something have said it. Which way a message takes, and how the event is sent, is left to others.
package msgtrace
