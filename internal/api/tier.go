package api

import "strconv"

// ReplicasMax is the largest number of replicas of a stream.
const ReplicasMax = replicasMax

// TierName returns the name of the account limit tier for a replica count, such as "R3", as in a JWT and in
// $JS.API.INFO.
func TierName(replicas int) string { return "R" + strconv.Itoa(max(1, replicas)) }
