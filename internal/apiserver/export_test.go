package apiserver

import (
	"net/http"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// What the tests outside this package see of its inside.

const (
	CertExpiryWarningPeriod = certExpiryWarningPeriod
	AuthReasonBadToken      = authReasonBadToken
	AuthReasonScope         = authReasonScope
	AuthReasonNoToken       = authReasonNoToken
	MinMassSuspension       = minMassSuspension
)

// WrongSections has the section of the runbook for each code.
func RunbookSections() map[string]string {
	sections := map[string]string{}
	for code, k := range issueKinds {
		sections[code] = k.runbookSection
	}
	return sections
}

func (h *Handler) Routes() *request.Routes { return h.routes }

func (h *Handler) ScanLimiter() *request.ScanLimiter { return h.scanLimiter }

func (h *Handler) SnapshotSlots() *fairqueue.Semaphore { return h.snapshotSlots }

func (h *Handler) Identify(st state.State, r *http.Request) (request.Identity, *request.Error) {
	return h.identify(st, r)
}
