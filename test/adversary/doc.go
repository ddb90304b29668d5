// Package adversary has only tests. They check that only a domain's owner, and principals that the
// operator authorized, can make mail pass DMARC as that domain.
//
// In each run, an adversary holds one credential and makes random calls generated from the OpenAPI
// documents, while time passes and staff make routine changes. After each change, a mailReceiver,
// which sees only DNS, reports which domains the adversary can impersonate. Then the operator
// cleans up, and the adversary must have lost access to those domains. The only policy is the
// handwritten list in attackScenarios, the two rules in checkTenantRules, and the limit in
// isCopyOfPurgedDomain.
package adversary
