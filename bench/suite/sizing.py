"""The capacity model of the sizing guide.

Each resource is the sum of a fixed part, a part that any traffic adds, and parts that are proportional to replicas,
Produce requests per second and MB/s. The costs of an idle cluster come from the `partitions` case. The other three are
solved from three cases with traffic. The remaining cases take no part in the fit, so they can check the model.
"""

from typing import NamedTuple

from catalog import CASES
from markdown import case_link, number, paragraph, table
from results import Results

PAGE = "../bench/README.md"
FITTED_CASES = ("ordinary-200", "ordinary-2000", "max-throughput")
CHECKED_CASE = "openmessaging"
RESOURCES = {
    "cores": "CPU, cores",
    "memory_mb": "Memory, MB",
    "stored_mb_per_second": "Log growth, MB/s",
    "disk_write_mb_per_second": "Disk writes, MB/s",
    "network_mb_per_second": "Network, MB/s",
}
# The metrics of the `partitions` case that give a resource's usage without partitions, and with idle partitions.
IDLE_METRICS = {"cores": ("empty_cores", "idle_cores"), "memory_mb": ("empty_memory_mb", "memory_mb")}


class Load(NamedTuple):
    replicas: float
    requests_per_second: float = 0
    mb_per_second: float = 0


class Model(NamedTuple):
    fixed: float = 0
    per_replica: float = 0
    traffic: float = 0
    per_request: float = 0
    per_mb: float = 0

    def predict(self, load: Load) -> float:
        base = self.fixed + self.per_replica * load.replicas + (self.traffic if load.requests_per_second else 0)
        return base + self.per_request * load.requests_per_second + self.per_mb * load.mb_per_second


def fit(idle: Model, samples: list[tuple[Load, float]]) -> Model:
    """Adds the costs of traffic to `idle`, given the usage with few requests, many requests and many bytes.

    No cost is negative. If the cost per request or per MB would be, the other one explains the increase alone.
    """
    (light, light_usage), *heavier = [(load, usage - idle.predict(load)) for load, usage in samples]
    (requests_1, mb_1, usage_1), (requests_2, mb_2, usage_2) = [
        (
            load.requests_per_second - light.requests_per_second,
            load.mb_per_second - light.mb_per_second,
            usage - light_usage,
        )
        for load, usage in heavier
    ]
    determinant = requests_1 * mb_2 - requests_2 * mb_1
    per_request = (usage_1 * mb_2 - usage_2 * mb_1) / determinant
    per_mb = (usage_2 * requests_1 - usage_1 * requests_2) / determinant
    if per_request < 0:
        per_request, per_mb = 0, max(usage_2 / mb_2, 0)
    elif per_mb < 0:
        per_request, per_mb = max(usage_1 / requests_1, 0), 0
    traffic = light_usage - per_request * light.requests_per_second - per_mb * light.mb_per_second
    return idle._replace(traffic=max(traffic, 0), per_request=per_request, per_mb=per_mb)


def load_of(results: Results, case: str) -> Load:
    return Load(*(results.median(case, "thalweg", metric) for metric in Load._fields))


def idle_load_of(results: Results, case: str) -> Load:
    return Load(3 * results.median(case, "thalweg", "partitions"))


def fit_resource(results: Results, resource: str) -> Model:
    idle = Model()
    if resource in IDLE_METRICS:
        empty, full = (results.median("partitions", "thalweg", metric) for metric in IDLE_METRICS[resource])
        idle = Model(empty, max(full - empty, 0) / idle_load_of(results, "partitions").replicas)
    return fit(idle, [(load_of(results, case), results.median(case, "thalweg", resource)) for case in FITTED_CASES])


def check_table(results: Results, models: dict[str, Model]) -> str:
    checks = [(CHECKED_CASE, resource, resource) for resource in models]
    checks += [("partition-growth", resource, metric) for resource, (_, metric) in IDLE_METRICS.items()]
    rows = []
    for case, resource, metric in checks:
        if results.values(case, "thalweg", metric):
            load = load_of(results, case) if case == CHECKED_CASE else idle_load_of(results, case)
            predicted, measured = models[resource].predict(load), results.median(case, "thalweg", metric)
            error = f"{predicted / measured - 1:+.0%}" if measured else ""
            link = case_link(CASES[case].title, case, PAGE)
            rows.append([link, RESOURCES[resource], number(predicted), number(measured), error])
    return table(["Case", "Resource", "Predicted", "Measured", "Error"], rows, text_columns=2)


def capacity_model(results: Results) -> str:
    if not all(results.values(case, "thalweg", "memory_mb") for case in (*FITTED_CASES, "partitions")):
        return f"The model needs the cases `{'`, `'.join(FITTED_CASES)}` and `partitions`, which have no results yet."
    measured = [name for name in RESOURCES if all(results.values(case, "thalweg", name) for case in FITTED_CASES)]
    models = {resource: fit_resource(results, resource) for resource in measured}
    # The benchmark clusters have three nodes.
    columns = {
        "Per node": 1 / 3,
        "Per 10,000 replicas": 10_000,
        "Per node with any traffic": 1 / 3,
        "Per 1,000 Produce requests/s": 1_000,
        "Per 10 MB/s written": 10,
    }
    rows = [
        [RESOURCES[name], *(number(cost * scale) for cost, scale in zip(model, columns.values()))]
        for name, model in models.items()
    ]
    idle, few, many, large = (case_link(f"`{case}`", case, PAGE) for case in ("partitions", *FITTED_CASES))
    disk_kb = number(results.median("partitions", "thalweg", "disk_bytes_per_replica") / 1000)
    sources = f"""An empty replica also takes {disk_kb} KB of disk space. The first two columns come from the benchmark
        {idle}, and the others are fitted to {few}, {many} and {large}. The following cases were not used for the fit,
        so they show how far you can trust the model:"""
    return "\n\n".join([table(["Resource", *columns], rows), paragraph(sources), check_table(results, models)])
