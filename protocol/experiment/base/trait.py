"""Properties of a run that one setting may need and another may break; checks/traits.py has the table."""

from enum import Enum


class Reason(Enum):
    """Why a setting needs a trait, as messages call it."""

    MATHEMATICS = "mathematics"
    PHYSICS = "physics"
    PRIVACY = "privacy"
    DEFINITION = "by definition"
    NOT_IMPLEMENTED = "not implemented"
    DIVERGENCE = "mathematics, it can diverge"
    NO_PROOF = "no proof of convergence"
    """Only a warning."""


class Trait(Enum):
    """A property of a run: the words that complete "needs ..." in a message, and the usual reason."""

    EXCHANGES = "an exchange of parameters", Reason.MATHEMATICS
    GOSSIP = "gossip", Reason.NOT_IMPLEMENTED
    ONE_HOP = "gossip or a server", Reason.NOT_IMPLEMENTED
    SAME_ROUND = "synchronous rounds", Reason.NOT_IMPLEMENTED
    BACKGROUND = "an exchange that can run while training goes on", Reason.NOT_IMPLEMENTED
    PACKETS = "digital packets", Reason.PHYSICS
    KEEPS_MEAN = "symmetric mixing", Reason.MATHEMATICS
    PLAIN_MEAN = "a mean in which every device is trusted", Reason.DEFINITION
    LASTING_LINKS = "links that can be used at any time", Reason.PHYSICS
    WHOLE_MODEL = "the same parameters in every frame", Reason.NOT_IMPLEMENTED
    EVEN_TURNS = "parameters that are exchanged equally often", Reason.DIVERGENCE
    STEADY_SGD = "local SGD steps of constant length", Reason.MATHEMATICS
    STEPS = "at least one local step", Reason.MATHEMATICS
    TRAINER = "the built-in trainer", Reason.NOT_IMPLEMENTED
    SERVER = "a server", Reason.MATHEMATICS
    ONE_SERVER = "a single server", Reason.NOT_IMPLEMENTED
    EQUALS = "all devices to train and mix in each round", Reason.NOT_IMPLEMENTED
    ALL_HAVE_DATA = "training data on every device", Reason.NOT_IMPLEMENTED
    PLAIN_SGD = "SGD at a constant rate and without momentum", Reason.MATHEMATICS
    ACKS = "acknowledgements", Reason.MATHEMATICS
    INTACT = "packets without bit errors", Reason.MATHEMATICS
    NO_LAG = "messages without the delay of error feedback", Reason.DIVERGENCE
    MEMORIES = "an exchange that keeps reference copies", Reason.NOT_IMPLEMENTED
    MIXING = "plain mixing of parameters", Reason.NOT_IMPLEMENTED
    ALL_STAY = "all devices until the end of the run", Reason.NOT_IMPLEMENTED
    FIXED_LINKS = "a static graph", Reason.NOT_IMPLEMENTED
    TWO_WAY = "undirected links", Reason.PHYSICS
    OWN_FRAMES = "a separate frame for each receiver", Reason.MATHEMATICS
    ALL_AWAKE = "devices that never sleep", Reason.NOT_IMPLEMENTED
    NO_POLICY = "the planner alone to set the local steps", Reason.NOT_IMPLEMENTED
    ATTACKABLE = "plain mixing or a custom method", Reason.NOT_IMPLEMENTED
    FREE_FREQUENCY = "a processor frequency that no other rule sets", Reason.MATHEMATICS
    ALL_SEND = "a frame from every device in every round", Reason.NOT_IMPLEMENTED
    OWN_INTERFERENCE = "to be the only model of interference", Reason.DEFINITION
    FIXED_LENGTH = "messages of one length, without variable=True", Reason.NOT_IMPLEMENTED
    OWN_MESSAGES = "devices that send their own parameters", Reason.NOT_IMPLEMENTED
    PLAIN_UPLINKS = "digital uplinks without contention or error feedback", Reason.NOT_IMPLEMENTED
    FRESH_UPDATES = "a server that averages the updates of one round", Reason.NOT_IMPLEMENTED
    DRAWN_CLIENTS = "a server whose clients no policy chooses", Reason.NOT_IMPLEMENTED
    ONLY_SAMPLING = "to be the only sampling of clients", Reason.DEFINITION
    STATELESS = "clients that keep nothing between rounds", Reason.NOT_IMPLEMENTED
    COMMON_DATA = "one data set to partition", Reason.DEFINITION
    ONE_DEADLINE = "a server without a second deadline in simulated time", Reason.NOT_IMPLEMENTED
    POLLING = "a server that gives each client the channel in turn", Reason.NOT_IMPLEMENTED
    OVERHEARD = "the separate messages of honest devices", Reason.PHYSICS
    COMPLETE = "a complete graph, since every device must apply every update", Reason.MATHEMATICS
    ALL_PACKETS = "every packet that has arrived", Reason.MATHEMATICS
    ONE_EXCHANGE = "one exchange per round", Reason.DEFINITION
    SIGNS = "updates that are coded as sparse signs", Reason.DEFINITION
    COMMON_MODEL = "updates to a common model", Reason.MATHEMATICS
    ALL_LINKS = "a link to every device, which trace.links may lack", Reason.NOT_IMPLEMENTED
    POSITIONS = "the positions of the devices", Reason.PHYSICS
    FIXED_POSITIONS = "fixed positions", Reason.NOT_IMPLEMENTED
    MOVING_LINKS = "SNRs or links that follow from positions", Reason.PHYSICS
    SNRS = "SNRs instead of measured or given losses", Reason.PHYSICS
    SIMULATED_ERRORS = "simulated errors instead of measured delivery ratios", Reason.NOT_IMPLEMENTED
    ONE_CURVE = "one modulation and code, whose errors the table gives", Reason.DEFINITION
    TEXTBOOK = "the textbook physical layer", Reason.PHYSICS
    LDPC = "an LDPC code, whose tables include the coding gain", Reason.DEFINITION
    ROUND_FADES = "fades that last for whole rounds", Reason.DEFINITION
    ONE_BAND = "one band for all links of a device", Reason.PHYSICS
    DIVISIBLE_BAND = "a radio that can use a part of the band", Reason.PHYSICS
    ANY_LENGTH = "packets that may differ in duration", Reason.NOT_IMPLEMENTED
    FULL_PRECISION = "parameters that no codec has compressed", Reason.NOT_IMPLEMENTED
    CURRENT_MODEL = "the model of each round on every device", Reason.DEFINITION
    PREDICTIONS = "a built-in task that predicts classes, labels or numbers", Reason.NOT_IMPLEMENTED
    COLUMNS = "the columns of a table", Reason.DEFINITION
    IMAGES = "images", Reason.DEFINITION
    CLASSES = "samples with classes", Reason.DEFINITION
    LABELS = "class labels that Hearsay loads", Reason.DEFINITION
    PROBLEMS = "problems", Reason.DEFINITION
    TEXT_MODEL = "a model that generates text", Reason.DEFINITION
    STORED_SAMPLES = "stored samples instead of generated ones", Reason.DEFINITION
    FIXED_LOSS = "a fixed loss to measure", Reason.MATHEMATICS
    FIXED_DATA = "a fixed set of samples", Reason.NOT_IMPLEMENTED
    NEW_SCHEMA = "classes that no earlier run has determined", Reason.DEFINITION
    ONE_MODEL = "an averaged model without personalised tensors", Reason.MATHEMATICS
    COMMON_TEST = "one test set for all devices", Reason.NOT_IMPLEMENTED
    FIXED_STEPS = "a fixed, positive number of local steps in every round", Reason.NOT_IMPLEMENTED
    ROUND_LENGTH = "a fixed, positive number in training.local_steps", Reason.NOT_IMPLEMENTED
    UNTIMED_STEPS = "a number of steps that does not depend on the wall clock", Reason.DEFINITION
    STEP_SUMS = "updates that are plain sums of SGD steps", Reason.MATHEMATICS
    MEAN_UPDATE = "rounds that apply the exact mean of SGD steps at a constant rate", Reason.MATHEMATICS
    NO_MOMENTS = "an optimiser without moments of its own", Reason.DEFINITION
    PRIVATE_STEPS = "steps that Hearsay clips and adds noise to, each on a new batch", Reason.PRIVACY
    ALL_NOISY = "training that uses no gradient or loss without noise", Reason.PRIVACY
    SAMPLE_LOSS = "a loss that is a mean over samples, not over tokens", Reason.PRIVACY
    AIR_TIME = "simulated time and energy", Reason.DEFINITION
    KNOWN_CYCLES = "the cycles of a step before the first round", Reason.NOT_IMPLEMENTED
    PEAK_POWER = "a limit on the power of each transmission", Reason.NOT_IMPLEMENTED
    KNOWN_COST = "the cost of computing in advance", Reason.NOT_IMPLEMENTED
    ANY_ENERGY = "a run without an energy budget, or batteries with budget.harvest_joules", Reason.DEFINITION
    ANY_TIME = "a run without a time budget, or an energy budget that pays for idling", Reason.DEFINITION
    ALL_AWAITED = "rounds that wait for the slowest device", Reason.NOT_IMPLEMENTED
    ONE_THREAD = "computing in one CPU thread, whose processor time it measures", Reason.NOT_IMPLEMENTED
    OWN_GPU = "one GPU per device", Reason.DEFINITION
    PROCESSES = "a transport between processes", Reason.DEFINITION
    SHARED_PROCESS = "devices that can take turns in one process", Reason.NOT_IMPLEMENTED
    OWN_PROCESS = "a process for each device, since it affects the whole process", Reason.DEFINITION
    LOSSY = "a transport that can lose frames", Reason.DEFINITION
    LATE_START = "devices that can join after the start", Reason.NOT_IMPLEMENTED
    ONLY_SUMS = "rounds that need nothing but the exact sum over all devices", Reason.PRIVACY
    LOCAL_FILES = "models and checkpoints that stay at the sites", Reason.PRIVACY
    IDEAL_RADIO = "links without a simulated radio", Reason.NOT_IMPLEMENTED
    UPLOADS = "uploads of parameters or gradient sketches to the coordinator", Reason.PRIVACY
    GATHERING = "a process that gathers the models and metrics of all devices", Reason.NOT_IMPLEMENTED
    SUPERVISION = "a process that restarts the run if the server fails", Reason.NOT_IMPLEMENTED
    JOINT_RESTART = "a process that restarts all devices after a crash", Reason.NOT_IMPLEMENTED

    def __init__(self, text: str, reason: Reason) -> None:
        self.text, self.reason = text, reason
