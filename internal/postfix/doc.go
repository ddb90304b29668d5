// Package postfix decides which of Postfix's settings must change so that a milter signs all
// outgoing mail. That milter is called the signer here. It is usually the agent, but may be rspamd
// or OpenDKIM.
//
// [NewPlan] is the only list of what signing needs. "authd agent connect" carries its plan out,
// "authd agent check" fails if the plan is not empty, and docs/reference/postfix.md is generated
// from it. NewPlan is a pure function: package [authd/internal/postfix/postconf] reads the
// settings, looks at the machine, and runs the commands.
//
// # Services and inheritance
//
// Postfix has two files. main.cf sets parameters for all of Postfix. master.cf lists services, such
// as the SMTP server on port 25, and a service may override any parameter with an option of its
// own. A service inherits all other parameters from main.cf. So a line in main.cf that was meant for
// incoming mail, such as "milter_default_action = accept", also changes the service on which tenants
// log in. The plan therefore always judges the value that a service really gets.
//
// # Whose decision a value is
//
// authd keeps no record of what it has changed. Instead, an option that stands on a service counts
// as the operator's decision. For example, a service with "-o mynetworks=192.0.2.40" raises no
// warning, although that client's mail leaves unsigned. The plan overrules such an option only if it
// would let mail pass the signer unseen.
//
// Read plan.go first. Each of signing.go, close.go and bounces.go plans one job, and script.go puts
// the changes into a safe order.
package postfix
