package routes

import "github.com/cleatkv/cleat/internal/broker"

// The flags of a forwarded message carry its broker.Class in bits 4 to 6.
const classShift = 4

// classCapability is announced in the handshake, because the previous release tests it before it sends a class.
const classCapability = "message_class"

func classFlags(class broker.Class) byte { return byte(class) << classShift }

func classOf(flags byte) broker.Class { return broker.Class(flags >> classShift) }
