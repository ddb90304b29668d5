package api

// These are the values of [DomainProblem.Code] on which authd's own command and pages branch.
// docs/reference/codes.md explains these and all others.
const (
	ProblemDMARCMissing                = "dmarc_missing"
	ProblemDMARCMissingWithReporting   = "dmarc_missing_with_reporting"
	ProblemDNSAtOtherProvider          = "dns_at_other_provider"
	ProblemDomainDeleting              = "domain_deleting"
	ProblemDomainNotFound              = "domain_not_found"
	ProblemDomainNotInDNS              = "domain_not_in_dns"
	ProblemImportUnfinished            = "import_unfinished"
	ProblemKeyCompromised              = "key_compromised"
	ProblemKeyCopied                   = "key_copied"
	ProblemKeyCopyObsolete             = "key_copy_obsolete"
	ProblemKeyNotReady                 = "key_not_ready"
	ProblemNameserversUnreachable      = "nameservers_unreachable"
	ProblemNotCheckedYet               = "not_checked_yet"
	ProblemOldAnswerCached             = "old_answer_cached"
	ProblemOutboundDNSBlocked          = "outbound_dns_blocked"
	ProblemPreflightExistingSubdomains = "preflight_existing_subdomains"
	ProblemPreflightWildcardUnchecked  = "preflight_wildcard_unchecked"
	ProblemRecordAtWrongProvider       = "record_at_wrong_provider"
	ProblemRecordMissing               = "record_missing"
	ProblemRecordObsolete              = "record_obsolete"
	ProblemStolenKeyPublished          = "stolen_key_published"
	ProblemValueWithoutTrailingDot     = "value_without_trailing_dot"
	ProblemVerificationDisabled        = "verification_disabled"
)
