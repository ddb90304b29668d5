package apiserver

import (
	"net/http"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// What the tests outside this package see of its inside.

const (
	APICertificateWarning = apiCertificateWarning
	LoginInvalid          = loginInvalid
	LoginScope            = loginScope
	LoginWithout          = loginWithout
	SuspendedLeast        = suspendedLeast
)

// WrongSections has the section of the runbook for each code.
func WrongSections() map[string]string {
	all := map[string]string{}
	for code, k := range wrongKinds {
		all[code] = k.section
	}
	return all
}

func (h *Handler) Routes() *request.Routes { return h.routes }

func (h *Handler) Walks() *request.ScanLimiter { return h.walks }

func (h *Handler) Saves() *fairqueue.Semaphore { return h.saves }

func (h *Handler) Identify(m state.State, r *http.Request) (request.Identity, *request.Error) {
	return h.identify(m, r)
}
