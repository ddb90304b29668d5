// This page refreshes while it is visible, even when all is set, because records can break later.
"use client";
import { useEffect, useState } from "react";
import type { components } from "../authd-page";

const statusText: Record<components["schemas"]["Record"]["status"], string> = {
  found: "Found", missing: "Not there yet", incorrect: "Wrong", unknown: "Not checked yet",
};

export default function MailDomain() {
  const [setup, show] = useState<components["schemas"]["Setup"]>();
  const [trouble, tell] = useState("");
  useEffect(() => {
    const ask = async () => {
      if (document.hidden) return;
      try {
        const reply = await fetch("/mail-domain");
        const body = await reply.json();
        if (reply.ok) show(body);
        tell(reply.ok ? "" : body.detail);
      } catch {
        tell("The server does not answer. Trying again …");
      }
    };
    ask();
    const timer = setInterval(ask, 5000);
    return () => clearInterval(timer);
  }, []);
  if (!setup) return <p>{trouble || "One moment …"}</p>;
  const otherTenant = setup.used_by_other_tenant && <p>Another account sends from {setup.from_domain} too. If you do not know why, ask us.</p>;
  // A domain is ready without a DMARC policy, but Gmail, Yahoo and Outlook then refuse its bulk mail.
  const policy = setup.domain.problems.find((problem) => problem.code.startsWith("dmarc_missing") || problem.record.startsWith("_dmarc."));
  if (setup.domain.status === "ready") return <>
    {trouble ? <p role="alert">{trouble}</p> : <p>{!policy && "All set. "}You can send as {setup.domain.from_domains.join(", ")}.</p>}
    {policy && <p>Still to do: {policy.message} {policy.remedy}</p>}
    {otherTenant}
  </>;
  const listedNames = Array.from(new Set([...setup.domain.from_domains, setup.domain.name]));
  // Warnings come before the records, because adding those may disable the customer's mail or website.
  return <>
    {trouble && <p role="alert">{trouble}</p>}
    <p>{setup.appearance.name} will send mail for {setup.tenant_name} from addresses at {listedNames.join(", ")}.</p>
    {otherTenant}
    {setup.conflicts?.map((conflict) => <p role="alert" key={conflict.name}>
      {conflict.name} is in use. The records below would disable these: {conflict.records.join(", ")}
    </p>)}
    <ul>{setup.domain.problems.map((problem, i) => <li key={i}>{problem.record} {problem.message} {problem.remedy}</li>)}</ul>
    {setup.one_click_url && <a href={setup.one_click_url}>Have {setup.dns_provider ?? "your DNS provider"} add the records</a>}
    <table>
    <caption>Add these records in the DNS settings of {setup.zone}</caption>
    <tbody>{setup.domain.records.map((record) => <tr key={record.name + record.value}>
      <td>{record.type}</td><td>{record.relative_name}</td><td>{setup.needs_trailing_dot ? record.value : record.value.replace(/\.$/, "")}</td>
      <td>{statusText[record.status]}{record.observed && ` (your DNS has ${record.observed})`}</td>
    </tr>)}</tbody>
    </table>
  </>;
}
