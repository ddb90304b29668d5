package server

import (
	"net/http"
	"time"

	"authd/api/server/request"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
)

// What the tests outside this package see of its inside.

const (
	APICertificateWarning = apiCertificateWarning
	ChangesOfCustomers    = changesOfCustomers
	CheckPause            = checkPause
	DomainsForChange      = domainsForChange
	FreeRemovals          = freeRemovals
	ImportBatch           = importBatch
	LinkLength            = linkLength
	LinkLife              = linkLife
	LoginInvalid          = loginInvalid
	LoginScope            = loginScope
	LoginWithout          = loginWithout
	MaxFound              = maxFound
	MaxImportBody         = maxImportBody
	MaxTroubled           = maxTroubled
	QuestionsForChange    = questionsForChange
	QuestionsOf           = questionsOf
	RemovalTime           = removalTime
	SuspendedLeast        = suspendedLeast
	UsualColor            = usualColor
)

var (
	AnsweredElsewhere = answeredElsewhere
	LinkText          = linkText
	ReadLink          = readLink
	SealLink          = sealLink
)

// WrongSections has the section of the runbook for each code.
func WrongSections() map[string]string {
	all := map[string]string{}
	for code, k := range wrongKinds {
		all[code] = k.section
	}
	return all
}

func (h *Handler) Limits() *request.Limits { return h.allowed }

func (h *Handler) Routes() *request.Routes { return h.routes }

func (h *Handler) Walks() *request.Walks { return h.walks }

func (h *Handler) Saves() *fairqueue.Room { return h.saves }

func (h *Handler) Identify(m state.Machine, r *http.Request) (request.Identity, *request.Failure) {
	return h.identify(m, r)
}

// LimitSurveys makes room for n pre-flights, for which pages wait so long.
func (h *Handler) LimitSurveys(n int64, patience time.Duration) {
	h.pages.visits.flights, h.pages.visits.patience = fairqueue.NewRoom(n), patience
}

// Remove lets a token remove a domain.
func (h *Handler) Remove(token, tenant string, meant int, now time.Time) *request.Failure {
	return h.removals.allow(token, tenant, meant, now)
}

// RemovedToo says that a token has removed what another one has.
func (h *Handler) RemovedToo(token, other string) { h.removals.by[token] = h.removals.by[other] }
