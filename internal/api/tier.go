package api

import "strconv"

// ReplicasMax is the largest number of replicas of a stream.
const ReplicasMax = replicasMax

// TierName returns the name of the limits for streams with so many replicas, as in a JWT and in $JS.API.INFO.
func TierName(replicas int) string { return "R" + strconv.Itoa(max(1, replicas)) }
