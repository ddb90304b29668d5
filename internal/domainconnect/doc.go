// Package domainconnect has customers add their records with one click at their DNS provider, by Domain Connect
// (draft-ietf-dconn-domainconnect).
//
// The platform gives DNS providers a template of the records, once. A link with a signature then leads the
// customer to their own provider, who shows the change and makes it when the customer agrees. Whatever the
// provider says afterwards proves nothing: only DNS does.
//
// Finder asks providers whom nobody here chose. So all that they answer is bounded and checked. Provider is
// the other side, for authd dev and for tests.
//
// Read next: template.go.
package domainconnect
