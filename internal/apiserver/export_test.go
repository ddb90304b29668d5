package apiserver

import (
	"net/http"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// This file exports internals for the tests in package apiserver_test.

const (
	CertExpiryWarningPeriod  = certExpiryWarningPeriod
	AuthReasonBadToken       = authReasonBadToken
	AuthReasonWrongRole      = authReasonWrongRole
	AuthReasonNoToken        = authReasonNoToken
	MinMassSuspensionDomains = minMassSuspensionDomains
)

// RunbookSections returns the runbook section for each issue code.
func RunbookSections() map[string]string {
	sections := map[string]string{}
	for code, k := range issueKinds {
		sections[code] = k.runbookSection
	}
	return sections
}

func (h *Handler) Routes() *request.Routes { return h.routes }

func (h *Handler) ScanLimiter() *request.ScanLimiter { return h.scanLimiter }

func (h *Handler) SnapshotSlots() *fairqueue.Semaphore { return h.snapshotDownloadSlots }

func (h *Handler) Identify(st state.State, r *http.Request) (request.Identity, *request.Error) {
	return h.identify(st, r)
}
