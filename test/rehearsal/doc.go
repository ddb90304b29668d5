// Package rehearsal plays a platform's first day, with customers, attackers, failing nodes and
// mail all at once. "make rehearsal" runs it at full size.
//
// The run ends with one table, and fails if:
//
//   - a message is lost, is unsigned, or does not pass both DKIM and SPF. A deferred message counts
//     as lost after three minutes;
//   - an honest request still fails after 30 seconds of retries, or four minutes in the short form;
//   - the application writes to a customer who has nothing to repair, or not to one whose pasted
//     key was stolen;
//   - forged mail passes, except with a pasted key, which only the customer can revoke;
//   - a command of the guide to everyday changes prints a warning that its step does not name;
//   - a customer's last message comes from the wrong address, or the application lacks a bounce or
//     link host that it should have for it.
//
// With -rehearsal.timed, as in the full form, it also fails if:
//
//   - more than 1% of the waits exceed five seconds for a check, or a minute for a first key or a
//     webhook, not counting the 15 seconds after a node stops;
//   - the first checks of the import take more than 20 minutes, or the whole run more than 130.
//
// Below the table, it lists the deferrals by cause: who deferred, for what reason, and in which
// phase of the day. A message that was deferred several times can appear under several causes.
//
// A failed run keeps the logs and the nodes' data, and prints where.
//
// It contains only tests, which need the tag integration. Package testbed is their harness.
package rehearsal
