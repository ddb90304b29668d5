package console

import "net/http"

// ServeNotFound implements [webui.Site]. A visitor without a session gets no navigation.
func (h *Handler) ServeNotFound(w http.ResponseWriter, r *http.Request) {
	if _, err := h.sessionFromRequest(r); err != nil {
		h.render(w, http.StatusNotFound, "error", &consoleFrame{TimeZone: browserTimeZone(r)}, notFoundPage)
		return
	}
	h.requireLogin(func(req *request) error {
		req.renderStatus(http.StatusNotFound, "", "error", notFoundPage)
		return nil
	})(w, r)
}

var notFoundPage = errorPage{Title: "Not found", Text: "The console has no page at this address."}
