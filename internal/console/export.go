package console

import (
	"bytes"
	"encoding/csv"
	"net/http"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// maxDomainsReadAtOnce limits the number of domains that a CSV export or a page reads at once.
const maxDomainsReadAtOnce = 20_000

// serveDomainsCSV sends all domains that match the request's filter as a CSV file.
func (req *request) serveDomainsCSV() error {
	list, err := collectUpTo(req.Client.ListDomains(req.ctx, req.domainFilter()), maxDomainsReadAtOnce+1)
	if err != nil {
		return err
	}
	if len(list) > maxDomainsReadAtOnce {
		return &api.Problem{Status: http.StatusUnprocessableEntity, Code: api.CodeInvalid, Detail: "this list has more than " + i18n.FormatCount(maxDomainsReadAtOnce, "domain") + ": filter it, for example by tenant, or use the API"}
	}
	var out bytes.Buffer
	w := csv.NewWriter(&out)
	// authd domain import skips the columns whose names start with "#".
	_ = w.Write([]string{"domain", "tenant", "pool", "mode", "#state", "#status", "#created_at", "#id", "#problem"})
	for i := range list {
		d := &list[i]
		_ = w.Write([]string{d.Name, d.Tenant, d.Pool, string(d.Mode), string(d.State), string(d.Status),
			webui.ISOTime(d.CreatedAt), d.ID, d.WorstProblem()})
	}
	w.Flush() // writing to a bytes.Buffer cannot fail
	req.w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	req.w.Header().Set("Content-Disposition", `attachment; filename="domains.csv"`)
	_, _ = req.w.Write(out.Bytes()) // an error means that the browser has disconnected
	return nil
}
