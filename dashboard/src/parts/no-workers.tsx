// How to start a worker, for each kind of application.
import { outage } from "../api/status";
import { command } from "../text/command";
import { Empty, Fact } from "../ui/layout";

export function NoWorkers({ title, queue = "QUEUE" }: { title: string; queue?: string }) {
  if (outage.value) return <Empty title="Workers get no jobs until the cluster has a leader." />;
  const ways = {
    Python: "quorate worker MODULE:app",
    Django: "python manage.py quorate_worker",
    TypeScript: "await app.run()",
    "A command": command("worker", queue, "--", "COMMAND"),
  };
  return (
    <Empty title={`${title} Start one:`}>
      <dl class="facts">
        {Object.entries(ways).map(([name, text]) => (
          <Fact key={name} name={name}>
            <code>{text}</code>
          </Fact>
        ))}
      </dl>
    </Empty>
  );
}
