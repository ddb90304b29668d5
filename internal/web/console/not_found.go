package console

import "net/http"

// ServeNotFound implements [webui.Site]. A visitor without a session gets no navigation.
func (h *Handler) ServeNotFound(w http.ResponseWriter, r *http.Request) {
	allowOwnReferrer(w)
	if _, err := h.sessionFromRequest(r); err != nil {
		h.renderAnonymousError(w, r, notFoundPage)
		return
	}
	h.requireLogin(func(req *request) error { return req.renderError(notFoundPage) })(w, r)
}

var notFoundPage = errorPage{
	Status: http.StatusNotFound,
	Title:  "Not found",
	Text:   "The console has no page at this address.",
}
