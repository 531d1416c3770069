// Package placement chooses cells. [Request.Choose] serves instances, the owners and replicas of both kinds of volume,
// and the forecast of a failover. [Check] decides whether one cell can run a set of instances together.
//
// Every answer depends only on its arguments, so cells with equal state agree (EXEC-2).
package placement
