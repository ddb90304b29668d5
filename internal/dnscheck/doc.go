// Package dnscheck does DNS checks. They say what a customer's DNS has for a domain: whether each record that the customer
// has to add points to authd, whether that shows that the customer let the domain's tenant in, and what
// is wrong if it does not.
//
// A record is judged by where resolution leads, never by the text of one CNAME. So a chain of the
// customer's own aliases counts, and so does a key that the customer pasted.
//
// The package changes nothing. The leader checks all domains regularly (internal/leader), and the API checks one when
// somebody asks. Both propose Report.Command if it changes something. Package internal/dnsprobe asks the
// questions, and cluster/state decides what follows.
//
//   - check.go asks about one domain. judge.go judges each answer.
//   - advice.go says what customers should do. Package i18n has the sentences. slips.go finds records in wrong places.
//   - copied.go finds the IDs in a customer's DNS after a loss of all data.
//   - mail.go looks for what else keeps mail from arriving.
//   - reach.go finds the highest name that the domain may sign for.
//   - preflight.go checks a name before it is added. provider.go knows the commonest DNS hosts, and providers.go has the table of them.
//
// testdata/customers has what customers really do, and what authd makes of it.
//
// # Decisions
//
//   - authd checks what a record resolves to, not its text. So a chain of the customer's own aliases counts as found, and so does
//     a key that the customer pasted.
//   - Nobody is asked to delete what authd did not ask for. A stranger can ask for the names that keep somebody's mail or website
//     working. So if a name is in use at the first check, the domain gets another one (strange.go).
package dnscheck
