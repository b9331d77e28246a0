package stream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// Forwarders to package header, until the remaining callers have moved.

// HeaderLine is header.Line.
const HeaderLine = header.Line

const hdrRollup, hdrMarkerReason, hdrTTL, HdrRollup = header.Rollup, header.MarkerReason, header.TTL, header.Rollup

// These are the functions of package header under their former names.
var (
	HeaderValue, HasHeader, WithHeader, WithoutHeaders       = header.Get, header.Has, header.Set, header.Remove
	AppendLine, AppendUintLine, AppendTimeLine, AppendWithin = header.AppendLine, header.AppendUint, header.AppendTime, header.AppendOpen
	isMarker, withoutStatus                                  = header.IsMarker, header.WithoutStatus
)

// WithoutLeaseEnd removes api.HeaderLeaseEnd.
func WithoutLeaseEnd(block []byte) []byte { return header.RemoveLenient(block, api.HeaderLeaseEnd) }
