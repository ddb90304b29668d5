// Package mailsim tests the sending decision against independent DKIM and SPF verifiers. It
// contains only tests.
//
// They run the API, the leader's jobs and a mail server in simulated time, with random faults.
// Customers send only as GET /v1/tenants/{tenant}/senders/{domain} says. Two receivers judge the
// mail, one with a DNS cache and one without.
//
// Safety: the mail has an aligned signature that verifies, its return path passes SPF, and its
// links keep resolving. A stolen key that verifies appears in the domain's problems.
//
// Liveness: three hours after a disturbance, the domain is ready, and the answer is send, with
// bounce and link hosts.
//
// Progress: over 250 days, each key is replaced, or is listed as late with a true reason.
//
// Agreement: the API, the sender request, the pages, the exit code and the webhooks tell the same,
// and following the first remedy again and again makes a domain ready.
//
// Emergencies: all views show one state, which never goes back, and is not "finished" while a server
// or a cache has a stolen key.
//
// Changes: an operator's change does exactly the harm that authd announced before it.
//
// New tenants: a domain passes to another tenant without a failed message, and its old keys end.
//
// Replay: the guide's steps end all signatures of a resent message, and no other tenant's new mail.
//
// Webhooks: a receiver that follows the guide ends with the state that the API has.
//
// A seed fixes the steps but not the order of goroutines, so all must hold for any order.
package mailsim
