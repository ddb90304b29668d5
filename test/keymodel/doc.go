// Package keymodel has only tests. They explore every state that a [authd/keys.Ring] can reach
// under leaks, outages and worst-case caches, and check these guarantees in each:
//
//   - Signed mail verifies for 15 days, unless its key leaks or the customer removes its record.
//   - After the last report of a leak, a good key signs within 75 minutes. The leaked keys are
//     revoked within 85 minutes, and have left all caches within 150. No other key is revoked
//     early.
//   - A dead node delays a first key or an emergency by at most five minutes.
//   - Once the faults have ended, deletions finish, and every ring with two linked slots rotates.
//
// docs/reference/guarantees.md states them for users. With AUTHD_LONG=1, the tests use larger
// bounds, and check that the search notices each broken rule.
//
// Raft, delayed DNS checks, hidden nodes and key generation are not modelled.
package keymodel
