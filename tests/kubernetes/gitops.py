"""Deploys a chart in the way that Argo CD documents, without Argo CD.

The chart is rendered without access to the cluster. Install and upgrade hooks both run at every sync, and other hooks
never run. Objects that have the release's instance label and are not rendered are pruned, unless they opt out.
"""

import json

from cluster import DEADLINE_SECONDS, apply, get, run, wait_until

PRUNED_KINDS = "configmaps,secrets,services,deployments,statefulsets,persistentvolumeclaims"


class HookFailed(Exception):
    """A hook's Job failed. The message is its log."""


def sync(release, chart, values):
    """Applies `values`, and returns when all hooks have run. Raises HookFailed at the first hook that fails."""
    objects = render(release, chart, values)
    resources = [found for found in objects if not hook_events(found)]

    run_hooks(objects, {"pre-install", "pre-upgrade"})

    apply(*resources)
    prune(release, resources)
    for found in resources:
        if found["kind"] == "Deployment":
            run("kubectl", "rollout", "status", reference(found), f"--timeout={DEADLINE_SECONDS}s")
        elif found["kind"] == "StatefulSet":
            # With the strategy OnDelete, a StatefulSet is healthy even if its pods are outdated.
            ready = f"--for=jsonpath={{.status.readyReplicas}}={found['spec']['replicas']}"
            run("kubectl", "wait", ready, reference(found), f"--timeout={DEADLINE_SECONDS}s")

    run_hooks(objects, {"post-install", "post-upgrade"})


def render(release, chart, values):
    manifests = run("helm", "template", release, chart, "--values=-", stdin=json.dumps(values)).stdout
    as_lines = ["--dry-run=client", "--validate=false", "--output=jsonpath={@}{'\\n'}"]
    lines = run("kubectl", "create", *as_lines, "--filename=-", stdin=manifests).stdout.splitlines()
    return [json.loads(line) for line in lines]


def run_hooks(objects, events):
    def order(hook):
        return int(annotation(hook, "helm.sh/hook-weight"))

    hooks = sorted((found for found in objects if hook_events(found) & events), key=order)
    if not hooks:
        return

    delete = ["kubectl", "delete", "--ignore-not-found", "--cascade=foreground", *map(reference, hooks)]
    run(*delete)
    for hook in hooks:
        apply(hook)
        if hook["kind"] == "Job":
            wait_for_job(reference(hook))
    run(*delete)


def wait_for_job(job):
    def has_ended():
        status = get(job)["status"]
        return status.get("succeeded") or status.get("failed")

    wait_until(f"{job} has ended", has_ended)
    if not get(job)["status"].get("succeeded"):
        raise HookFailed(run("kubectl", "logs", job).stdout)


def prune(release, resources):
    """Deletes the release's objects that are not in `resources`."""
    rendered = set(map(reference, resources))

    for found in get(PRUNED_KINDS, f"--selector=app.kubernetes.io/instance={release}")["items"]:
        opts_out = "Prune=false" in annotation(found, "argocd.argoproj.io/sync-options")
        if reference(found) not in rendered and not opts_out:
            run("kubectl", "delete", "--wait=false", reference(found))


def hook_events(found):
    return set(annotation(found, "helm.sh/hook").split(",")) - {""}


def annotation(found, name):
    return found["metadata"].get("annotations", {}).get(name, "")


def reference(found):
    return f"{found['kind']}/{found['metadata']['name']}"
