package pages

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/importfile"
)

// Staff add many domains from a file. It is checked first, and the page says what would follow. Nothing is stored between
// the two steps: the second form has the domains in it.

const (
	importPath = "/import"
	// maxImport is how large a file may be, in bytes, and maxImported how many domains it may have. authd domain import takes
	// more, and says how far it is.
	maxImport   = 16 << 20
	maxImported = 20_000
	importTime  = 5 * time.Minute
	// maxImports is how many files a node reads at once: each takes memory.
	maxImports = 3
	// listed is how many rows each table has.
	listed = 200
)

// importPage is what became of a file, or would become of it.
type importPage struct {
	Trouble string // why nobody can read the file
	Items   string // the good ones, for the second step; empty: there is nothing to add
	Done    bool
	Tenants []string // that are not there yet
	importfile.Outcome
}

// New has some of the domains that were not there.
func (p *importPage) New() (list []api.ImportItem) {
	for _, at := range p.Added[:min(len(p.Added), listed)] {
		list = append(list, p.Good[at])
	}
	return list
}

// Wrong has some of the bad lines, and MustChange some of the records that customers must change.
func (p *importPage) Wrong() []importfile.Bad         { return p.Bad[:min(len(p.Bad), listed)] }
func (p *importPage) MustChange() []importfile.Change { return p.Changes[:min(len(p.Changes), listed)] }
func (p *importPage) Differing() []importfile.Difference {
	return p.Differs[:min(len(p.Differs), listed)]
}

// Rest says how many more there are than a table has.
func (*importPage) Rest(count int) int { return max(0, count-listed) }

// importing shows the form for a file.
func (v *visit) importing() error {
	if !v.admin() {
		return &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden}
	}
	return v.show("/domains", "console-import", &importPage{})
}

var errNoKeys = errors.New("the console takes no keys: use authd domain import")

// checkFile says what would become of a file.
func (v *visit) checkFile() error {
	f, _, err := v.r.FormFile("file")
	if err != nil {
		return v.badFile(errors.New("choose a file first"))
	}
	defer f.Close()
	list, err := importfile.Read(f, importfile.Options{Key: func(string) (string, error) { return "", errNoKeys }})
	items, bad := list.Items, list.Bad
	switch {
	case err != nil:
		return v.badFile(err)
	case len(items)+len(bad) == 0:
		return v.badFile(errors.New("the file has only a header: there are no domains below it"))
	case len(items) > maxImported:
		return v.badFile(fmt.Errorf("the file has %s, and the console takes %s at once: split the file, or use authd domain import", i18n.Count(len(items), "domain"), i18n.Number(maxImported)))
	}
	p := &importPage{}
	if len(items) > 0 {
		if p.Outcome, err = importfile.Check(v.ctx, v.Client, items, func(int) {}); err != nil {
			return err
		}
	}
	p.Bad = append(p.Bad, bad...)
	slices.SortStableFunc(p.Bad, func(a, b importfile.Bad) int { return a.Line - b.Line })
	if len(p.Added) > 0 {
		good, err := json.Marshal(p.Good)
		if err != nil {
			return err
		}
		p.Items = string(good)
		if p.Tenants, err = v.newTenants(p); err != nil {
			return err
		}
	}
	return v.show("/domains", "console-import", p)
}

// newTenants are those of the new domains that are not there yet: a mistyped one would be.
func (v *visit) newTenants(p *importPage) (list []string, err error) {
	asked := map[string]bool{}
	for _, at := range p.Added {
		id := p.Good[at].Tenant
		if asked[id] {
			continue
		}
		asked[id] = true
		if _, err := v.Client.Tenant(v.ctx, id); api.HasCode(err, api.CodeNotFound) {
			list = append(list, id)
		} else if err != nil {
			return nil, err
		}
	}
	return list, nil
}

func (v *visit) badFile(why error) error {
	v.reply(http.StatusUnprocessableEntity, "/domains", "console-import", &importPage{Trouble: i18n.Sentence(why.Error())})
	return nil
}

// importFile checks a file, or adds the domains of one that was checked.
func (v *visit) importFile() error {
	if !v.admin() {
		return &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden}
	}
	given := v.r.PostFormValue("items")
	if given == "" {
		return v.checkFile()
	}
	var items []api.ImportItem
	if err := json.Unmarshal([]byte(given), &items); err != nil {
		return &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: "this form is damaged: choose the file again"}
	}
	out, err := importfile.Add(v.ctx, v.Client, items, func(int) {})
	if p, ok := errors.AsType[*api.Problem](err); ok && len(out.Good) > 0 {
		p.Detail = i18n.Count(len(out.Good), "domain") + " of the file are there now. Import it again for the others: " + p.Detail
	}
	if err != nil {
		return err
	}
	return v.show("/domains", "console-import", &importPage{Done: true, Outcome: out})
}

// bringsFile says whether a request may have a longer form than others, if an admin sends it.
func bringsFile(r *http.Request) bool {
	return r.URL.Path == importPath && r.Method == http.MethodPost
}

// takeFile lets an admin's request bring a file, until done is called. The error says why not. Then the file is read all the
// same, and forgotten: browsers show no answer before they have sent everything.
func (v *visit) takeFile() (done func(), err error) {
	done = func() {}
	if !v.admin() {
		v.r.Body = http.MaxBytesReader(v.w, v.r.Body, maxForm)
		return done, nil
	}
	until := time.Now().Add(importTime)
	c := http.NewResponseController(v.w)
	// Not every writer (a test's) has deadlines to extend.
	_, _ = c.SetReadDeadline(until), c.SetWriteDeadline(until)
	if v.r.ContentLength > maxImport {
		err = fmt.Errorf("the file is larger than %d MB: split it, or use authd domain import", maxImport>>20)
	} else {
		select {
		case v.h.imports <- struct{}{}:
			v.r.Body = http.MaxBytesReader(v.w, v.r.Body, maxImport)
			return func() { <-v.h.imports }, nil
		default:
			err = errors.New("others are adding domains from files now: try again in a minute")
		}
	}
	_, _ = io.Copy(io.Discard, v.r.Body) // the browser is gone
	return done, err
}
