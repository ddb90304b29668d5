// Package domainconnect implements Domain Connect (draft-ietf-dconn-domainconnect), which lets
// customers add their records at their DNS provider with one click.
//
// The platform registers a template of the records with DNS providers once. A signed link then
// takes a customer to their own provider, which shows the change and applies it if the customer
// consents. The package does not verify the outcome: only a DNS check proves that the records
// exist.
//
// Start with [NewApplyRequest], which builds the template, and [Key.SignedURL]. A [Finder]
// discovers a zone's provider; because that provider is untrusted, its responses are bounded and
// validated. [FakeProvider] implements the provider's side for "authd dev" and tests.
package domainconnect
