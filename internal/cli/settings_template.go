package cli

import (
	"encoding/json"
	"errors"
	"os"
)

// settingsExportTemplateCmd implements "authd settings export-template".
type settingsExportTemplateCmd struct {
	Domain  string `arg:"" help:"A customer's domain. The template covers all domains that use the same record names."`
	LogoURL string `name:"logo-url" placeholder:"URL" help:"URL of a JPEG, PNG or SVG logo that DNS providers may display."`
}

func (settingsExportTemplateCmd) Help() string {
	return `Writes PROVIDER.SERVICE.json to the current directory. The template's name includes a hash of its
records, so you need a new template if your platform's names change. See docs/how-to/one-click.md.

    authd settings export-template send.customer.example
`
}

func (c *settingsExportTemplateCmd) Run(s *session) error {
	d, err := s.api.GetDomainDetails(s.Ctx, c.Domain)
	if err != nil {
		return err
	}
	t := d.DomainConnectTemplate
	if t == nil {
		return errors.New("no template: one-click setup is off, or the domain has custom record names. " +
			"See docs/how-to/one-click.md")
	}
	t.LogoURL = c.LogoURL
	if s.outputJSON {
		return printJSON(s.Stdout, t)
	}
	text, err := json.MarshalIndent(t, "", "    ")
	if err != nil {
		return err
	}
	file := t.FileName()
	if err := os.WriteFile(file, append(text, '\n'), 0o644); err != nil {
		return err
	}
	return s.printLineOrJSON(t, "%s written", file)
}
