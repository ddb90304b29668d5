package apiserver

import (
	"net/http"
	"time"

	"authd/internal/apiserver/request"
	"authd/internal/fairqueue"
	"authd/state"
)

// This file exports internals for the tests in package apiserver_test.

const (
	CertExpiryWarningPeriod = expiryWarningPeriod
	AuthReasonBadToken      = authReasonBadToken
	AuthReasonWrongRole     = authReasonWrongRole
	AuthReasonNoToken       = authReasonNoToken
)

func (h *Handler) Routes() *request.Routes { return h.routes }

func (h *Handler) ScanLimiter() *request.ScanLimiter { return h.scanLimiter }

func (h *Handler) SnapshotSlots() *fairqueue.Semaphore { return h.snapshotDownloadSlots }

func (h *Handler) Identify(st state.State, r *http.Request) (request.Identity, *request.Error) {
	return h.identify(st, r)
}

func NewOldestKeyScan() (advance func(st state.State, now time.Time, limit int) (time.Duration, bool)) {
	return new(oldestKeyScan).advance
}
